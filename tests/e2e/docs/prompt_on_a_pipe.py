"""Without a terminal, ``python -m asyncio`` takes each line for a whole statement. This start-up
file makes it wait for the rest of a block, as it does on a terminal."""

from _pyrepl.console import InteractiveColoredConsole
from code import InteractiveConsole

InteractiveColoredConsole.runsource = InteractiveConsole.runsource
