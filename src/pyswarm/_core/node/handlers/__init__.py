"""Internal: what each request does to services, nodes, networks, secrets and stacks. ``control``
dispatches the requests."""
