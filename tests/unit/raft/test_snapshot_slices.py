"""An application's slices of its state, packed into the chunks of a snapshot."""

import pytest

from pyswarm.errors import InvalidArgument
from pyswarm.raft import SNAPSHOT_CHUNK_BYTES_MAX
from pyswarm.raft.snapshot import SlicePacker, unpack_slices

FULL = SNAPSHOT_CHUNK_BYTES_MAX - 4  # a slice that fills one chunk, together with its length


def packed(slices):
    packer = SlicePacker()
    for data in slices:
        packer.add(data)
    return packer.chunks()


@pytest.mark.parametrize("sizes", [[], [0], [1, 0, 2], [FULL], [FULL - 2, 5], [1, 3 * FULL, 1]])
def test_slices_of_any_size_survive_in_chunks_of_limited_size(sizes):
    slices = [bytes([number]) * size for number, size in enumerate(sizes, 1)]
    chunks = packed(slices)
    assert all(0 < len(one) <= SNAPSHOT_CHUNK_BYTES_MAX for one in chunks)
    assert list(unpack_slices(chunks)) == slices


@pytest.mark.parametrize("length", [1, 4, 8])
def test_a_snapshot_that_ends_within_a_slice_is_refused(length):
    with pytest.raises(InvalidArgument):
        list(unpack_slices([packed([b"state"])[0][:length]]))
