"""Stack files: converts compose files to specs of the model, and back.

No swarm is contacted. The package does no I/O if the caller passes the function that reads files.
"""

from typing import TYPE_CHECKING

from pyswarm._base.document.place import Place
from pyswarm._base.exports import export_classes, on_first_use
from pyswarm.compose.stack import ExportedStack, External, Stack
from pyswarm.compose.variables import Dialect

if TYPE_CHECKING:
    from pyswarm.compose.dotenv import read_dotenv
    from pyswarm.compose.export import export_stack
    from pyswarm.compose.loader import load_stack, merge_files
    from pyswarm.compose.rules import Rules, check_stack
else:  # every node needs the classes, but only a deployment needs the code that reads files
    __getattr__ = on_first_use(
        __name__,
        {
            "pyswarm.compose.dotenv": "read_dotenv",
            "pyswarm.compose.export": "export_stack",
            "pyswarm.compose.loader": "load_stack merge_files",
            "pyswarm.compose.rules": "Rules check_stack",
        },
    )

__all__ = [
    "Dialect",
    "ExportedStack", "External", "Place", "Rules", "Stack", "check_stack", "export_stack",
    "load_stack", "merge_files", "read_dotenv",
]  # fmt: skip

export_classes(globals())
