from pyswarm import ContainerSpec as ContainerSpec
from pyswarm import TaskSpec as TaskSpec
