from pyswarm import Reason as Reason
