"""Internal: the control protocol, by which a client calls the public API in another process.

``frames`` defines the messages, ``codec`` and ``wire_classes`` encode arguments and results,
``client`` sends calls, and ``server`` runs them on a node.
"""
