"""The former home of :mod:`pyswarm.ioutil.operations`."""

from pyswarm.ioutil.operations import Remote as Remote
