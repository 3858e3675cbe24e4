"""An argument of the wrong kind gets an error that says what was expected."""

import asyncio

import pytest

from pyswarm import Cluster, FailedPrecondition, InvalidArgument, blocking
from pyswarm._api.sdk.data.object_files import parse_objects
from pyswarm.raftnode import MemoryTransport, RaftNode
from pyswarm.storage import FileDirectory, MemoryStorage


@pytest.mark.parametrize("value", [2377, ("127.0.0.1", 2377)])
@pytest.mark.parametrize("keyword", ["listen_addr", "advertise_addr", "data_path_addr"])
async def test_an_address_must_be_a_string(keyword, value):
    with pytest.raises(InvalidArgument, match=f"{keyword} must be a string such as"):
        async with Cluster.init(**{keyword: value}):
            pass


class Machine:
    def apply(self, command): ...

    def snapshot(self):
        return b""

    def restore(self, data): ...


def member(storage):
    return RaftNode(Machine(), storage, MemoryTransport({}, "a"), id=1, founders={1: "a"})


@pytest.mark.parametrize("call", [lambda node: node.propose(b"x"), lambda node: node.read()])
def test_a_raft_member_says_under_asyncio_that_it_is_not_running(call):
    with pytest.raises(FailedPrecondition, match="not running") as raised:
        asyncio.run(call(member(MemoryStorage())))
    assert "run_raft" in raised.value.hint


def test_a_path_is_not_the_storage_of_a_raft_member():
    with pytest.raises(InvalidArgument, match="must be a LogStorage, not the path 'data'"):
        member("data")


def test_a_directory_is_not_the_storage_of_a_raft_member(tmp_path):
    message = "must be a LogStorage, not FileDirectory"
    with FileDirectory.open(tmp_path) as directory, pytest.raises(InvalidArgument, match=message):
        member(directory)


@pytest.mark.parametrize("cls", [Cluster, blocking.Cluster])
def test_calling_the_class_of_a_cluster_points_to_its_class_methods(cls):
    with pytest.raises(TypeError, match=r"Cluster\(\) creates nothing: use"):
        cls()


def test_a_file_for_kubernetes_is_recognized():
    with pytest.raises(InvalidArgument, match="apiVersion belongs to Kubernetes"):
        parse_objects(b"apiVersion: v1\nkind: Flag\nname: a\nspec: {}", "flag.yml")
