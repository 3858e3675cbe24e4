"""A log stream that is opened again repeats some frames, which must not become lines again."""

from pyswarm._io.docker_client.output import HEAD, LineAssembler


def frames(*lines):
    pieces = [b"2026-01-31T10:00:00.%bZ %b\n" % line for line in lines]
    return b"".join(HEAD.pack(1, len(piece)) + piece for piece in pieces)


def test_a_stream_that_resumes_before_the_last_frame_repeats_no_line():
    log = [(b"1", b"a"), (b"100000001", b"b"), (b"100000001", b"c"), (b"100000002", b"d")]
    lines = LineAssembler(is_terminal=False, is_raw=False)
    assert [line.data for line in lines.feed(frames(*log[:2]))] == [b"a", b"b"]
    lines.resume()
    assert [line.data for line in lines.feed(frames(*log))] == [b"c", b"d"]
