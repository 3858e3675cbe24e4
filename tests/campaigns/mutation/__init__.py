"""Mutation testing: plant one small bug at a time, and see whether a quick test notices.

``__main__`` is the command. ``mutants`` derives the bugs from the source, ``patching`` puts them
into a running interpreter, ``children`` runs tests in forked processes with limits, and
``campaign`` joins these in a pytest plug-in.
"""
