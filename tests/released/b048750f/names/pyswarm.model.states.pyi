from pyswarm import Role as Role
