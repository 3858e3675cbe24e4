"""Mistakes in replicating a state on disk, several of which other Raft libraries have had."""

from campaigns.planted.table import Histories, planted
from pyswarm.raftnode.copies import Spool
from pyswarm.raftnode.diskstate import DiskState
from pyswarm.raftnode.fetcher import Fetcher
from pyswarm.raftnode.statemachine import Refusals
from sim.disk_histories import run_history

WRONG_STATE = "diverged state|lost write"


def faults(*names):
    def play(seed, patch, report):
        for violation in run_history(seed, names, steps=3).violations:
            report(violation)

    return Histories(play)


def after_start(patch, **attributes):
    start = DiskState.__init__

    def changed(self, *args):
        start(self, *args)
        vars(self).update(attributes)

    patch.setattr(DiskState, "__init__", changed)


@planted(faults("power_failure"), finds="applied twice")
def replays_the_log_into_a_full_machine(patch):
    """A start ignores the machine's index."""
    after_start(patch, index=0, required=0)


@planted(faults("deleted_files", "old_copy"), finds=WRONG_STATE)
def continues_with_outdated_files(patch):
    """A start does not compare the machine with the checkpoint."""
    after_start(patch, required=0)


@planted(faults("power_failure"), finds="checkpoint without its state")
def discards_commands_before_the_sync(patch):
    """A checkpoint does not sync the machine."""
    patch.setattr(DiskState, "sync", DiskState._read_index)


@planted(faults("partition"), finds="checkpoint without its state")
def acknowledges_a_checkpoint_before_the_fetch(patch):
    """A follower stores the leader's checkpoint at once, and fetches the state afterwards."""
    admits = Fetcher._admits_snapshot
    patch.setattr(Fetcher, "_admits_snapshot", lambda *args: admits(*args) or True)


@planted(faults("failing_machine"), finds=WRONG_STATE)
def takes_a_local_failure_for_a_result(patch):
    """Every exception of ``apply`` counts as a refusal."""
    patch.setattr(Refusals, "_includes", lambda self, error: True)


@planted(faults("deleted_files", "replacement"), finds=WRONG_STATE)
def loses_commands_during_a_transfer(patch):
    """The supplier passes on only some of the commands that follow its copy."""
    add = Spool.add
    patch.setattr(Spool, "add", lambda self, index, data: index % 2 and add(self, index, data))


@planted(faults("forced_recovery"), finds="stopped member .*log ends|" + WRONG_STATE)
def recovers_with_a_log_behind_the_machine(patch):
    """A forced recovery gives new commands indexes that the machine has already passed."""
    patch.setattr(DiskState, "rebase", lambda self, found: found)


@planted(faults("replacement"), finds="a member was added twice")
def adds_a_member_again_on_a_retry(patch):
    """A repeated membership change is made again."""
    patch.setattr("pyswarm.raftnode.changes.is_in_effect", lambda change, configuration: False)
