"""Internal: parses users' YAML and JSON files to values that know their position in the file.

:func:`read_document` parses a file to nodes. :class:`Place` reads nodes, or equivalent plain data,
and reports errors with file, line and path. PyYAML is imported when the first file is read.
"""

from pyswarm._base.document.nodes import (
    MappingNode as MappingNode,
    ScalarNode as ScalarNode,
    SequenceNode as SequenceNode,
)
from pyswarm._base.document.place import Place as Place
from pyswarm._base.document.reader import (
    read_document as read_document,
    read_documents as read_documents,
)
