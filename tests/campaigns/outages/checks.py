"""The checks of a history. They use only what the clients recorded.

Each violation is a sentence that begins with the name of the broken rule and a colon.
"""

from __future__ import annotations

from collections import defaultdict
from math import inf

from campaigns.outages.application import (
    ACCOUNTS,
    FIRST_BALANCE,
    LOCK,
    OBJECT_REGISTERS,
    PARTITIONS,
    REGISTERS,
    SAMPLE_S,
    SINGLETON,
    first_value,
)


def violations(history):
    """Return every violation of safety, and of convergence if the history has an end."""
    found = [*_check_bank(history), *_check_members(history), *_check_controller(history)]
    for register in REGISTERS:
        found += _check_register(history, register)
    for lock in (LOCK, SINGLETON, *PARTITIONS):
        found += [*_check_holders(history, lock), *_check_fences(history, lock)]
    for action, key in (("transfer", "transfers"), ("add", "members"), ("fenced", "fenced")):
        found += _check_presence(history, action, key)
    if len({row.swarm for row in history.events("ready")}) > 1:
        found.append("formation: the replicas were in different swarms")
    found += [f"crash: {row.client} raised {row.error}" for row in history.events("crashed")]
    for end in history.events("end"):
        found += unsettled(history, end.clients)
        if strays := getattr(end, "stray_containers", ""):
            found.append(f"containers: {strays}")
    return found


# -- registers


def _check_register(history, register):
    """Values are unique, and each write names the one that it replaces. So the values that were
    ever observed have only one possible order, and no search for a linearization is needed."""
    writes = {one.new: one for one in history.operations("replace", register=register)}
    reads = history.operations("read", register=register, outcome="ok")
    observed = [value for value, one in writes.items() if one.outcome == "ok"]
    observed += [one.result for one in reads]
    observed += [row.value for row in history.events("change", register=register)]
    observed += [state["registers"][register] for state in history.final_states.values()]

    successors = defaultdict(set)
    for value in observed:
        while value in writes and value not in successors[writes[value].old]:
            successors[writes[value].old].add(value)
            value = writes[value].old
    order = [first_value(register)]
    while following := sorted(successors[order[-1]]):
        if len(following) > 1:
            yield f"lost-update: {following} all replaced {order[-1]} in {register}"
            return
        order.append(following[0])
    positions = {value: position for position, value in enumerate(order)}
    if strays := sorted(set(observed) - positions.keys()):
        yield f"register: {strays[:3]} do not descend from the first value of {register}"
        return

    applied = [writes[value] for value in order[1:]]
    for one in applied:
        if one.outcome == "refused":
            yield f"false-refusal: {one.new} was written to {register} after {one.error}"
    yield from _check_real_time(history, register, positions, applied, reads)
    yield from _check_watches(history, register, positions)
    if history.final_state is not None:  # otherwise the last write may not have been observed
        yield from _check_conflicts(writes.values(), positions, applied)


def _check_real_time(history, register, positions, applied, reads):
    """No operation may end before another one begins that comes earlier in the register's order."""
    spans = [
        (positions[one.new], one.began, one.ended if one.outcome == "ok" else inf, one.id)
        for one in applied
    ]
    spans += [(positions[one.result] + 0.5, one.began, one.ended, one.id) for one in reads]
    latest_start, latest = -inf, ""
    for _, began, ended, id in sorted(spans):
        if ended < latest_start:
            yield f"register: {id} ended before {latest} began, but follows it in {register}"
        latest_start, latest = max((latest_start, latest), (began, id))
    acknowledged = max((positions[one.new] for one in applied if one.outcome == "ok"), default=0)
    for client, state in history.final_states.items():
        if positions[state["registers"][register]] < acknowledged:
            yield f"lost-write: {client} ended with an old value of {register}"


def _check_conflicts(writes, positions, applied):
    for one in writes:
        if one.outcome == "refused" and one.error.startswith("OutOfSequence"):
            winners = applied[positions[one.old] :] if one.old in positions else []
            if not winners or winners[0].began > one.ended:
                yield f"false-conflict: nobody had replaced {one.old} when {one.id} was refused"


def _check_watches(history, register, positions):
    seen = {}
    for row in history.events("change", register=register):
        before, now = seen.get(row.client), positions[row.value]
        if row.action != ("create" if before is None else "update"):
            yield f"watch: {row.client} saw a {row.action} of {register}"
        if before is not None and (now <= before or (now > before + 1 and not row.after_gap)):
            yield f"watch: {row.client} went from value {before} to value {now} of {register}"
        seen[row.client] = now


# -- objects that are only created


def _check_presence(history, action, key):
    if history.final_state is None:
        return
    present = set(history.final_state[key])
    operations = {one.name: one for one in history.operations(action)}
    for name, one in operations.items():
        if one.outcome == "ok" and name not in present:
            yield f"lost-write: {action} {name} was acknowledged, but is missing"
        if one.outcome == "refused" and name in present:
            yield f"false-refusal: {action} {name} was applied after {one.error}"
    for name in sorted(present - operations.keys()):
        yield f"phantom: nobody asked for {action} {name}"


def _check_bank(history):
    for one in history.operations("balances", outcome="ok"):
        if sum(one.result.values()) != FIRST_BALANCE * len(ACCOUNTS):
            yield f"bank: {one.id} read the balances {one.result}"
    if (state := history.final_state) is not None:
        expected = dict.fromkeys(ACCOUNTS, FIRST_BALANCE)
        for transfer in state["transfers"].values():
            expected[transfer["source"]] -= transfer["amount"]
            expected[transfer["target"]] += transfer["amount"]
        if expected != state["balances"]:
            yield f"bank: the transfers add up to {expected}, not to {state['balances']}"


def _check_members(history):
    added = history.operations("add", outcome="ok")
    for read in history.operations("members", outcome="ok"):
        if missed := {one.name for one in added if one.ended < read.began} - set(read.result):
            yield f"members: {read.id} missed {sorted(missed)[:3]}"


# -- locks and controllers


def _check_holders(history, lock):
    newest = 0
    for row in history.events("held", lock=lock):
        if row.token < newest:
            yield f"lock: {row.client} held {lock} with token {row.token}, after {newest} had it"
        newest = max(newest, row.token)
    tokens = [row.token for row in history.events("granted", lock=lock)]
    if len(set(tokens)) < len(tokens):
        yield f"lock: a token of {lock} was granted twice"
    for row in history.events("uncancelled", lock=lock):
        yield f"lock: the block of {row.client} continued without {lock}"


def _check_fences(history, lock):
    versions = history.final_state["fenced"] if history.final_state is not None else {}
    grants = history.events("granted", lock=lock)
    applied = [one for one in history.operations("fenced", lock=lock) if one.name in versions]
    newest = 0
    for one in sorted(applied, key=lambda one: (versions[one.name], one.token)):
        is_late = any(grant.token > one.token and grant.at < one.began for grant in grants)
        if is_late or one.token < newest:
            yield f"fence: {one.name} was written after a later holder had {lock}"
        newest = max(newest, one.token)


def _check_controller(history):
    samples = history.events("active")
    for first, between, last in zip(samples, samples[1:], samples[2:], strict=False):
        if first.client == last.client != between.client and last.at - first.at < 3 * SAMPLE_S:
            yield f"controller: {first.client} and {between.client} were both active"
    if (state := history.final_state) is not None:
        removed = {row.job for row in history.events("reconciled")} - state["jobs"].keys()
        for job in sorted(removed - {row.job for row in history.events("finalized")}):
            yield f"controller: {job} was removed without its finalizer"


# -- after the faults


def unsettled(history, clients):
    """Return what these clients must no longer see, some time after the last fault and write."""
    states, found = history.final_states, []
    watched = {(row.client, row.register): row.value for row in history.events("change")}
    for client in clients:
        if (state := states.get(client)) is None:
            found.append(f"recovery: {client} could not read the final state")
            continue
        problems = {
            "replicas: the final states differ": state != states.get(clients[0], state),
            "watch: the last value never arrived": any(
                watched.get((client, one)) != state["registers"][one] for one in OBJECT_REGISTERS
            ),
            "controller: a job is unfinished": state["unfinished"],
            "controller: the children differ from the jobs": state["children"] != state["jobs"],
            "controller: the configs differ from the jobs": state["configs"]
            != sorted(state["jobs"]),
            "lock: a holder or waiter was left behind": state["queue"],
            f"invariants: {state['invariants']}": state["invariants"],
        }
        found += [f"{text} ({client})" for text, is_wrong in problems.items() if is_wrong]
    return found
