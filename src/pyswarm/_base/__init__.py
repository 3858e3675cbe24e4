"""Internal: what every package may use, such as IDs, the interfaces of clocks, randomness and
machines, argument checks, and the parser of YAML and JSON. Nothing here does I/O."""
