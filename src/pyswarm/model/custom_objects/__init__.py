"""Internal: converts an application's own classes to stored JSON, and back.

``object_codec`` is the entry, and ``converters`` derives the conversion from the type hints.
"""
