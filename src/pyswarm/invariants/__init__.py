"""Internal: the invariants, one module for each subject; ``state`` has those of stores and
commits."""

from pyswarm.invariants.state import (
    Checker as Checker,
    ForwardOnly as ForwardOnly,
    OneLeaderPerTerm as OneLeaderPerTerm,
    SameCommits as SameCommits,
    Violation as Violation,
    check_settled as check_settled,
    check_twins as check_twins,
    check_view as check_view,
)
