"""Internal: services, jobs, tasks and stacks, with the code, secrets, networks and volumes that
they use."""
