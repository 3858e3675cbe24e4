"""DNS messages: parsing of questions and writing of answers (RFC 1035, with EDNS of RFC 6891).

A malformed question is answered with FORMERR before any lookup.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable

import attrs
from dnslib import (
    AAAA,
    EDNS0,
    PTR as Pointer,
    QTYPE,
    RCODE,
    RR,
    SRV,
    A,
    DNSBuffer,
    DNSError,
    DNSLabel,
    DNSRecord,
)

from pyswarm._core.network import Answer, Record

QUESTION_BYTES_MAX = 4096
"""The largest accepted question. Real questions have a few hundred bytes, even with options."""

PLAIN_BYTES_MAX = 512  # the largest answer over UDP unless the question allows more
# the largest answer over UDP in any case: more would be fragmented, and might not arrive
UDP_BYTES_MAX = 4096
TCP_BYTES_MAX = 65_535

RECORDS_MAX = 2000
"""The most addresses in one answer: more would not fit into a DNS message. Each answer begins at
another address, so every task still gets clients."""

TTL_S = 0  # clients must not cache answers: a task may be gone the next moment
HEAD_BYTES = 12
# the smallest record: a compressed name, the fixed fields and a compressed value
RECORD_BYTES_MIN = 14
_ANSWER_BIT, _QUERY, _INTERNET, _ANY = 0x80, 0, 1, 255


@attrs.frozen
class DnsQuestion:
    """A client's question. ``size`` is the largest answer that the client accepts over UDP."""

    name: str
    kind: str
    size: int
    record: DNSRecord = attrs.field(repr=False)


class DnsError(Exception):
    """Raised for a question that gets an error code only. ``reply`` is that answer, or b"" if none
    is sent."""

    def __init__(self, reply: bytes = b"") -> None:
        super().__init__(reply)
        self.reply = reply


def parse_question(data: bytes) -> DnsQuestion:
    """Parse the question in a message. Raises :class:`DnsError` if it cannot be answered."""
    if len(data) < HEAD_BYTES or data[2] & _ANSWER_BIT:
        raise DnsError  # answering an answer could start an endless loop
    if data[2] >> 3 & 15 != _QUERY:
        raise DnsError(encode_error(data, "NOTIMP"))
    counts = [int.from_bytes(data[at : at + 2], "big") for at in (4, 6, 8, 10)]
    if len(data) > QUESTION_BYTES_MAX or counts[:3] != [1, 0, 0]:
        raise DnsError(encode_error(data, "FORMERR"))
    try:
        record = DNSRecord.parse(data)
        name = str(record.q.qname)
    except DNSError, ValueError:
        raise DnsError(encode_error(data, "FORMERR")) from None
    if record.q.qclass not in (_INTERNET, _ANY):
        raise DnsError(encode_error(data, "REFUSED"))
    sizes = [extra.rclass for extra in record.ar if extra.rtype == QTYPE.OPT]
    size = min(max(sizes[0], PLAIN_BYTES_MAX), UDP_BYTES_MAX) if sizes else PLAIN_BYTES_MAX
    return DnsQuestion(name, str(QTYPE.get(record.q.qtype)), size, record)


def encode_error(question: bytes, code: str) -> bytes:
    """Return an answer with an error code, such as ``SERVFAIL``, and no records. It repeats a
    well-formed question, because Go's resolver ignores any answer that does not."""
    echoed_flags = question[2] & 0x79  # opcode and the bit "recursion desired"
    head = bytes((echoed_flags | _ANSWER_BIT, 0x80 | int(RCODE.reverse[code])))
    end = HEAD_BYTES
    while end < len(question) and 0 < question[end] < 64:  # the labels of an uncompressed name
        end += 1 + question[end]
    if question[4:6] != b"\0\1" or end + 5 > len(question) or question[end]:
        return question[:2] + head + bytes(8)
    return question[:2] + head + b"\0\1" + bytes(6) + question[HEAD_BYTES : end + 5]


def encode_answer(question: DnsQuestion, answer: Answer, *, size: int, rotation: int = 0) -> bytes:
    """Return ``answer`` as a message. A message that exceeds ``size`` bytes keeps the records that
    fit, for clients that never use TCP, and is marked as truncated. ``rotation`` rotates the
    records."""
    query = question.record
    reply = query.reply()
    if not answer.exists:
        reply.header.rcode = RCODE.NXDOMAIN
    count = len(answer.records)
    first = rotation % count if count else 0
    records = (answer.records[first:] + answer.records[:first])[:RECORDS_MAX]
    reply.add_answer(*_resource_records(records, question))
    reply.add_ar(*_resource_records(answer.more[:RECORDS_MAX], question))
    if any(record.rtype == QTYPE.OPT for record in query.ar):
        reply.add_ar(EDNS0(udp_len=UDP_BYTES_MAX))
    data = _pack(reply)
    if len(data) > size and answer.more:
        reply.ar = [record for record in reply.ar if record.rtype == QTYPE.OPT]
        data = _pack(reply)
    if len(data) > size:
        reply.header.tc = 1
        data = _truncate(reply, size)
    return data


class _PointerTargets(dict[object, int]):
    """The offsets of the names in a message. dnslib would also point to those that do not fit into
    a pointer's 14 bits."""

    def __setitem__(self, name: object, offset: int) -> None:
        if offset < 1 << 14:
            super().__setitem__(name, offset)


def _pack(reply: DNSRecord) -> bytes:
    buffer = DNSBuffer()
    buffer.names = _PointerTargets()
    reply.set_header_qa()
    for part in reply.header, *reply.questions, *reply.rr, *reply.ar:
        part.pack(buffer)
    return bytes(buffer.data)


def _truncate(reply: DNSRecord, size: int) -> bytes:
    """Return the message with as many of its first records as fit into ``size`` bytes."""
    records = reply.rr[: size // RECORD_BYTES_MIN]

    def pack(count: int) -> bytes:
        reply.rr = records[:count]
        return _pack(reply)

    return pack(bisect_right(range(1, len(records) + 1), size, key=lambda n: len(pack(n))))


def _resource_records(records: Iterable[Record], question: DnsQuestion) -> Iterable[RR]:
    queried_name = question.name.rstrip(".").lower()
    for record in records:
        name = question.record.q.qname if record.name == queried_name else DNSLabel(record.name)
        rdata_class = {"A": A, "AAAA": AAAA, "PTR": Pointer}.get(record.kind)
        rdata = (
            rdata_class(record.value)
            if rdata_class is not None
            else SRV(0, 0, record.port, record.value)
        )
        yield RR(name, getattr(QTYPE, record.kind), ttl=TTL_S, rdata=rdata)


def is_answer_to(answer: bytes, question: bytes) -> bool:
    """Return whether ``answer`` belongs to this question, and is not spoofed."""
    end = _echo_end(question)
    is_reply = len(answer) >= HEAD_BYTES and answer[:2] == question[:2] and bool(answer[2] & 0x80)
    echoes_question = answer[HEAD_BYTES:end].lower() == question[HEAD_BYTES:end].lower()
    # some servers omit the question in errors
    return is_reply and (echoes_question or answer[4:6] == b"\0\0")


def _echo_end(message: bytes) -> int:
    offset = HEAD_BYTES
    while offset < len(message) and message[offset]:
        offset += 1 + message[offset]
    return offset + 5
