"""Tells users who type a command or an option of docker, kubectl or etcdctl its name here."""

from __future__ import annotations

import click

_PAST_EVENTS = (
    "Events are shown from now on, until Ctrl-C. To resume, pass --after with the `position` that "
    "--json prints. `pyswarm service ps SERVICE` shows earlier tasks."
)
_DEPLOY = "`pyswarm stack deploy -c FILE NAME` deploys a compose file."
_RESERVE_GPUS = "Reserve GPUs with `--generic-resource gpu=N`."
_RESTART = "`pyswarm service update --force SERVICE` replaces every task."

LEADS = {
    "apply": _DEPLOY,
    "compose": _DEPLOY,
    "context": "Choose the swarm with --on ADDRESS or $PYSWARM_ON.",
    "cordon": "Use `pyswarm node update --availability pause NODE`.",
    "daemon --gpus": "Offer GPUs with `--generic-resource gpu=N`.",
    "delete": "Use `rm`, as in `pyswarm service rm SERVICE`.",
    "describe": "Use `inspect`, as in `pyswarm service inspect --pretty SERVICE`.",
    "drain": "Use `pyswarm node drain NODE`.",
    "events --since": _PAST_EVENTS,
    "events --until": _PAST_EVENTS,
    "get": "`pyswarm ps` lists tasks, `pyswarm service ls` services, and `pyswarm node ls` nodes.",
    "inspect --hide-secrets": "Leave it out: secrets are hidden unless you pass --show-secrets.",
    "member": "`pyswarm node ls` lists the nodes.",
    "object apply --skip-owned": "Leave it out: owned objects are always skipped.",
    "restart": _RESTART,
    "rollout": "Use `pyswarm service update` or `pyswarm service rollback`.",
    "run --gpus": _RESERVE_GPUS,
    "run --rm": "The job is always removed. Write `pyswarm run [--image IMAGE] COMMAND`.",
    "scale": "Use `pyswarm service scale SERVICE=N`.",
    "service create --gpus": _RESERVE_GPUS,
    "service create --retries": "Use --restart-max-attempts N, where 0 means no limit.",
    "service delete": "Use `pyswarm service rm SERVICE`.",
    "service restart": _RESTART,
    "service start": "`pyswarm service scale SERVICE=N` starts tasks.",
    "service stop": "`pyswarm service scale SERVICE=0` stops every task.",
    "service update --no-rerun": "Leave it out: a job continues its run unless its work changes.",
    "simulate --workload": "Pass --stack FILE to simulate your own services.",
    "snapshot": "Use `pyswarm backup` or `pyswarm restore`.",
    "system": "`pyswarm status` shows the swarm. Ended tasks are pruned automatically, and "
    "`pyswarm volume ls` lists the volumes.",
    "uncordon": "Use `pyswarm node update --availability active NODE`.",
}
"""The advice for each unknown command or option, by its words after ``pyswarm``."""


def raise_lead(ctx: click.Context, word: str) -> None:
    """Raise a usage error if there is advice for an unknown command or option of ``ctx``."""
    words, level = [word], ctx
    while level.parent is not None:
        words.insert(0, level.command.name or "")
        level = level.parent
    if (lead := LEADS.get(" ".join(words))) and not ctx.resilient_parsing:
        noun = "option" if word.startswith("-") else "command"
        raise click.UsageError(f"No such {noun} {word!r}. {lead}", ctx)
