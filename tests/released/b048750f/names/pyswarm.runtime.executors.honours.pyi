class Honour(Enum):
    HONOURED = 'honoured'
    AS_ROOT = 'as root'
    CARRIED = 'carried'
    REFUSED = 'refused'
