"""Internal: runs tasks as operating system processes.

Start with ``executor``. Its ``launcher`` asks the ``zygote`` to fork one ``supervisor`` per task.
The supervisor builds the ``sandbox`` that ``sandbox_plan`` describes, starts the command and writes
its log files.
"""
