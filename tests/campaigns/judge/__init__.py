"""Seeded lives of a batch cluster, judged by brute force.

The judge knows the nodes and the tasks' needs from the history, and not from pyswarm's specs. It
states the manual's rules a second time, and uses only public names. It does not judge which of the
suitable nodes a task gets.
"""
