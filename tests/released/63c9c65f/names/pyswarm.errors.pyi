from pyswarm import AlreadyExists as AlreadyExists
CODES = ('invalid_argument', 'not_found', 'already_exists', 'failed_precondition', 'out_of_sequence', 'unavailable', 'unauthenticated', 'permission_denied', 'deadline_exceeded', 'resource_exhausted', 'compacted', 'cancelled', 'unimplemented', 'locked', 'internal', 'lease_lost')
from pyswarm import Cancelled as Cancelled
from pyswarm import Compacted as Compacted
from pyswarm import DeadlineExceeded as DeadlineExceeded
from pyswarm import DuplicateIdentity as DuplicateIdentity
from pyswarm import FailedPrecondition as FailedPrecondition
from pyswarm import ForeignPeer as ForeignPeer
from pyswarm import Internal as Internal
from pyswarm import InvalidArgument as InvalidArgument
from pyswarm import LeaseLost as LeaseLost
from pyswarm import Locked as Locked
from pyswarm import NotFound as NotFound
from pyswarm import NotStarted as NotStarted
from pyswarm import OutOfSequence as OutOfSequence
Outcome = ...
from pyswarm import PeerUnreachable as PeerUnreachable
from pyswarm import PermissionDenied as PermissionDenied
from pyswarm import RemoteError as RemoteError
from pyswarm import ResourceExhausted as ResourceExhausted
SHOWN_ITEMS = 10
SHOWN_MAX = 80
from pyswarm import SwarmError as SwarmError
from pyswarm import TaskLost as TaskLost
from pyswarm import Unauthenticated as Unauthenticated
from pyswarm import Unavailable as Unavailable
from pyswarm import UndecodableObject as UndecodableObject
from pyswarm import Unimplemented as Unimplemented
from pyswarm import UnknownKeyword as UnknownKeyword
from pyswarm import WrongSecret as WrongSecret
def decode_error(data): ...
def encode_error(error): ...
def exception_text(error): ...
def from_wire(data): ...
def shown(value): ...
