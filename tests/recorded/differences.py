"""The known differences between the recorded calls and ours, with their reasons.

Systematic differences are removed before two outputs are compared (:data:`EVERYWHERE`); single
calls that differ are listed by number, with the reason. If users can notice a difference, also
describe it in ``docs/reference/docker.md``.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import attrs

EVERYWHERE: Mapping[str, str] = {
    "ids, times, tokens, keys, digests, certificates": "they are drawn anew in every swarm",
    "addresses": (
        "`ingress` takes the end of the last pool, so that a user's networks count from "
        "the start of the first pool; in Docker it takes the first one (the recorded subnets are "
        "compared on their own)"
    ),
    "the default monitoring period": "30 s, as documented; Docker 20.10 takes 5 s",
    "engine version, plugins, runtimes": "this engine's own: log drivers json-file, local and none",
    "networks that a node has by itself": "`bridge` is always shown; in Docker flags decide",
    "advice": (
        "warnings about a placement that has no effect or would block a drain, and a hint about a "
        "missing image"
    ),
    "on which node a task runs": "equal nodes tie, at random in Docker",
    "steps on the way to running": "the recording saw tasks on their way; here it takes an instant",
    "progress between the first line and the last": "depends on timing",
    "the order of equal rows, and of the services that use a secret": "random in Docker",
}


@attrs.frozen
class Difference:
    """Calls that differ for one reason. A range is inclusive."""

    reason: str
    numbers: tuple[int | tuple[int, int], ...]

    def all(self) -> Iterable[int]:
        """Yield each call number, with ranges expanded."""
        for one in self.numbers:
            first, last = (one, one) if isinstance(one, int) else one
            yield from range(first, last + 1)


DIFFERENCES: tuple[Difference, ...] = (
    Difference(
        "an autolocked manager keeps its state with `--force-new-cluster`; Docker 20.10 loses it, "
        "and these calls show what was left",
        (783, (790, 794), 987, (992, 994), 996, (1006, 1007), (1013, 1022), 1326),
    ),
    Difference(
        "this daemon reads its state before it answers; Docker's calls itself inactive right after "
        "its start",
        (946, 974),
    ),
    Difference(
        "these daemons define the registry's image as a program, and such a name is not pinned",
        (1128, (1136, 1139), 1148, 1150, (1152, 1155), 1159, 1171, 1181),
    ),
    Difference("a refused join leaves nothing behind, so there is nothing to leave", (147,)),
    Difference(
        "a role that is changed back in time stays as it was; in Docker that is a race",
        (211,),
    ),
    Difference(
        "`sleep` as a container's first process ignores SIGTERM and takes its whole grace period; "
        "as a process of the host it ends at once",
        (217, 219, 684, 727, 733),
    ),
    Difference(
        "a worker knows the networks that it is on, not its peers there",
        (241,),
    ),
    Difference(
        "timing: the recording looked earlier or later than the replay does",
        (253, 424, 690, 1000, 1076, 1077, 1208, 1219, 1341),
    ),
    Difference(
        "`service ls` counts no task of a node that is down; Docker counts them beside their "
        "successors (`12/10`)",
        (1122, 1360),
    ),
    Difference(
        "the default monitoring period is 30 s, so the update is not over yet",
        (678, 838),
    ),
    Difference(
        "a task's environment, users and files are those of the host, not of an image",
        (259, 269, 427, 573, 574, 1238, (1241, 1243), 1334, 1335, 1336, 1342),
    ),
    Difference(
        "a node refuses what it cannot give a task before the task starts, with a text of its own",
        (267, 364, 365),
    ),
    Difference("the order of a service's secrets is the client's, and random", (589,)),
    Difference("equal nodes tie, so the tasks ran elsewhere", (1324,)),
    Difference("the finished tasks of a job are removed with it", (1124,)),
    Difference(
        "a job that is rolled back runs again, as after any change; in Docker the rollback never "
        "ends",
        (1073, 1074),
    ),
    Difference(
        "an image is a name that a node knows or not; tag, digest and password do not matter",
        (274, 1146, 1169, 1170, 1172),
    ),
    Difference(
        "a network is refused if no pool has room or its subnet overlaps another's; Docker accepts "
        "it and never gives it addresses",
        ((71, 72), 77, 78, 92, 121),
    ),
    Difference("the CLI hides commands that do not go with the state of the node", (35,)),
    Difference(
        "configs are limited like secrets: to 512,000 bytes, not 1,024,000",
        (504, (507, 509), 514, 515, 519, 522),
    ),
    Difference(
        "the default address pool is shown; Docker shows it once another manager has led", (123,)
    ),
    Difference(
        "a task that ended with its node fails with `node restarted`; Docker names a container, or "
        "the exit code of one",
        (954, 1129, 1130, 1143, 1287, 1295, 1361, 1362, 1380),
    ),
    Difference(
        "ports in host mode are shown; the recorded engines had no bridge and showed none, but "
        "a dockerd with one does",
        (312, 313, 316, 317, 1001),
    ),
    Difference(
        "on a full subnet, the tasks that have an address run; in Docker they stay `Preparing`",
        (136,),
    ),
    Difference("a task that waits after repeated failures shows when it will start", (396,)),
    Difference(
        "the message of a manager that has not answered the new leader says so", (1284, 1285)
    ),
    Difference("the error of a task that ran out of memory says so", (1268,)),
    Difference("a node that leaves is down at once; in Docker after missed heartbeats", (1229,)),
    Difference(
        "a manager without a quorum refuses every call at once; Docker's first answers reads, and "
        "later lets calls wait",
        ((1296, 1312), 1346),
    ),
    Difference(
        "a former manager can leave and join again after `--force-new-cluster`; in Docker 20.10 "
        "both may hang",
        ((1374, 1379),),
    ),
    Difference(
        "a manager that leaves is down at once and gives up its vote, so that the swarm keeps its "
        "quorum; in Docker it seems alive for a while, and its vote still counts",
        (1403, 1408, 1411, 1412, (1414, 1418), 1424),
    ),
    Difference("the recorded daemon was not running", (1389,)),
    Difference(
        "slots are replaced in a fixed order (random in Docker), so addresses differ",
        (1040, 1041),
    ),
    Difference("an automatic port is the next free one after the last", (1008,)),
    Difference(
        "the CLI is newer than the recorded 20.10.24",
        (
            *(1087, 1090, 1096, 1097, 1099, 1183, 1186, 1191, 1201, 1205, 1206, 1207),
            *(1216, 1217, (1224, 1226)),
        ),
    ),
    Difference("`docker run` is refused", ((1261, 1266),)),
    Difference(
        "only a part of the events was recorded, and containers have none here", (1086, 1356)
    ),
)

KNOWN: Mapping[int, str] = {number: one.reason for one in DIFFERENCES for number in one.all()}
"""The reason for each known difference, by call number."""
