"""What a command can leave at ``$PYSWARM_RESULT_FILE``, for the tests of every executor."""

from pyswarm import Cluster, Converged

NO_FILE = "must write a regular file"
CASES = {
    'printf hi > "$F"': b"hi",
    ': > "$F"': b"",
    'head -c 1024 /dev/zero > "$F"': bytes(1024),
    'head -c 1025 /dev/zero > "$F"': "the result has 1025 bytes, but result_limit is 1024",
    'head -c 3000000 /dev/zero > "$F"': "the result has 3000000 bytes, but result_limit is 1024",
    "true": NO_FILE,
    'ln -s /missing "$F"': NO_FILE,
    'mkfifo "$F"': NO_FILE,
    'mkdir "$F"': NO_FILE,
    'printf hi > "$F"; exit 3': "non-zero exit (3)",
}
"""Scripts, each with its result or with the reason of its failure."""


async def check_result_files(cluster: Cluster, cases=CASES, **options) -> None:
    """Run each script as one index of a job."""
    branches = "".join(f"{index}) {script};; " for index, script in enumerate(cases))
    script = f'F="$PYSWARM_RESULT_FILE"; case $PYSWARM_TASK_SLOT in {branches}esac'
    job = await cluster.services.create(
        "files",
        command=["sh", "-c", script],
        mode="replicated-job",
        replicas=len(cases),
        result_limit="1k",
        retry_exit_codes=[],
        **options,
    )
    assert not isinstance(await job.wait_converged(timeout=120, check=False), Converged)
    results, errors = await job.results(), {task.slot: task.err for task in await job.tasks()}
    for index, (script, expected) in enumerate(cases.items()):
        if isinstance(expected, bytes):
            assert results.get(index) == expected, (script, errors[index])
        else:
            assert index not in results and expected in errors[index], (script, errors[index])
