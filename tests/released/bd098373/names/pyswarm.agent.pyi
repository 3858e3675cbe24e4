from pyswarm import TaskContext as TaskContext
