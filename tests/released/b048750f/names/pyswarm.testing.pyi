from pyswarm import LocalSwarm as LocalSwarm
