"""Run each argument as a job, all at once: python examples/job_farm.py "echo hello" false"""

import sys
from concurrent.futures import ThreadPoolExecutor

from pyswarm.blocking import Cluster

commands = sys.argv[1:] or ["echo hello", "false"]
with Cluster.init() as cluster, ThreadPoolExecutor() as pool:
    results = list(pool.map(lambda command: cluster.run(["sh", "-c", command]), commands))
for command, done in zip(commands, results, strict=True):
    print(f"{'failed' if done.exit_code else 'passed'} ({done.exit_code}): {command}")
    print(done.stdout + done.stderr, end="")
sys.exit(any(done.exit_code for done in results))
