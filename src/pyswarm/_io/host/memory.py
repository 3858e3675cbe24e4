"""Gives this process's free memory back to the operating system."""

import sys


def release_free_memory() -> None:
    """Release the free pages that glibc would keep for later. Other allocators do that unasked."""
    if sys.platform == "linux":
        import ctypes

        if (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)) is not None:
            trim(0)
