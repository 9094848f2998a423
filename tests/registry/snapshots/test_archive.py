"""The snapshot archive format: round trips and Consul's error texts."""

import gzip
import hashlib
import io
import os
import tarfile
import tracemalloc
import zlib
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.mentions import Mentions

from lictor.registry.snapshots.archive import (
    MAX_PADDING_BYTES,
    Damaged,
    Meta,
    Unpacker,
    packed,
    verify,
)

zipped = partial(gzip.compress, mtime=0)

META = b'{"Version":1,"ID":"2-9-17","Index":9,"Term":2,"Size":5000}'
STATE = b"state" * 1000


def sums(*files):
    return "".join(f"{hashlib.sha256(content).hexdigest()}  {name}\n" for name, content in files)


def tar(*files, padded=False):
    out = io.BytesIO()
    archive = tarfile.TarFile(fileobj=out, mode="w", format=tarfile.USTAR_FORMAT)
    for name, content in files:
        entry = tarfile.TarInfo(name)
        if content is None:
            entry.type = tarfile.DIRTYPE
        entry.size = len(content or b"")
        archive.addfile(entry, io.BytesIO(content or b""))
    if padded:
        archive.close()
        return out.getvalue()
    return out.getvalue() + bytes(1024)


def archive(meta=META, state=STATE, *, listed=None, extra=(), padded=False):
    files = [("meta.json", meta), ("state.bin", state)]
    text = sums(*files) if listed is None else listed
    return zipped(tar(*files, ("SHA256SUMS", text.encode()), *extra, padded=padded))


def fault(content):
    with pytest.raises(Damaged) as caught:
        verify(io.BytesIO(content))
    return str(caught.value)


def test_an_archive_round_trips_and_is_valid_tar():
    meta = Meta(version=1, id="2-9-17", index=9, term=2, size=len(STATE))
    digest = hashlib.sha256(STATE).hexdigest()
    chunks = list(packed(meta, [STATE[:100], STATE[100:]], sha256=digest, wall=17.0))
    taken = []
    assert verify(io.BytesIO(b"".join(chunks)), taken.append) == meta
    assert b"".join(taken) == STATE
    with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as read:
        assert read.getnames() == ["meta.json", "state.bin", "SHA256SUMS"]
        assert {member.mode for member in read} == {0o600}


@given(st.lists(st.integers(1, 700), min_size=1, max_size=30))
def test_an_archive_is_read_across_any_chunk_boundaries(sizes):
    whole = archive()
    unpacker = Unpacker(len)
    at = 0
    for size in [*sizes, len(whole)]:
        unpacker.feed(whole[at : at + size])
        at += size
    assert unpacker.finish().index == 9


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (b"", "empty"),
        (b"junk", "gzip header"),
        (b"no gzip at all", "gzip header"),
        (
            archive(listed=f"00  state.bin\n{sums(('meta.json', META))}"),
            '"state.bin" ... checksum',
        ),
        (
            archive(listed=""),
            'not list "meta.json"',
        ),
        (
            archive(listed="00  foo\n"),
            'SHA256SUMS ... "foo"',
        ),
        (
            archive(listed="gar\n"),
            "SHA256SUMS ... without a checksum",
        ),
        (
            archive(meta=b"{"),
            "meta.json ... truncated",
        ),
        (
            archive(meta=b'{"ID": "\xff"}'),
            "meta.json ... UTF-8",
        ),
        (
            archive(extra=[("../evil", b"x")]),
            'file "../evil"',
        ),
        (
            archive(extra=[("d", None)]),
            'file "d/"',
        ),
        (
            archive(extra=[("meta.json", META)]),
            '"meta.json"',
        ),
        (
            zipped(b"x" * 512),
            "tar header",
        ),
        (archive() + b"trailing", "ends early"),
        (archive() + b"trailing rubbish", "follows the gzip stream"),
        (zipped(tar(("state.bin", STATE)) + b"x"), "513 bytes after"),
    ],
)
def test_invalid_archives_are_explained(content, expected):
    assert fault(content) == Mentions(expected)


@pytest.mark.parametrize(
    ("kept", "doing"),
    [
        (100, "damaged: "),
        (600, "meta.json"),
        (3000, "state.bin"),
        (7200, "SHA256SUMS"),
    ],
)
def test_a_truncation_error_says_where_the_archive_ends(kept, doing):
    assert fault(zipped(gzip.decompress(archive())[:kept])[:-9]) == Mentions(
        f"{doing} ... ends early"
    )


def test_an_archive_truncated_anywhere_is_refused():
    whole = archive(state=os.urandom(3000))
    for length in range(0, len(whole), 7):
        fault(whole[:length])


@given(st.integers(0, len(archive()) - 1), st.integers(1, 255))
def test_a_flipped_byte_is_detected_or_harmless(at, flip):
    content = bytearray(archive())
    content[at] ^= flip
    taken = []
    try:
        verify(io.BytesIO(bytes(content)), taken.append)
    except Damaged:
        return
    assert b"".join(taken) == STATE  # only insignificant bytes changed: a time, a name's padding


def test_zeros_may_follow_as_tar_pads_archives():
    assert verify(io.BytesIO(archive(padded=True))).index == 9


def bomb(content_size, *, before=b""):
    zipper = zlib.compressobj(9, wbits=31)
    parts = [zipper.compress(before)]
    parts += [zipper.compress(bytes(1 << 20)) for _ in range(content_size >> 20)]
    return b"".join([*parts, zipper.flush()])


@pytest.mark.slow
def test_a_bomb_takes_no_memory_and_writes_no_more_than_the_limit():
    entry = tarfile.TarInfo("state.bin")
    entry.size = 64 << 20
    header = entry.tobuf(tarfile.USTAR_FORMAT)
    written = []
    unpacker = Unpacker(lambda part: written.append(len(part)), limit=8 << 20)
    tracemalloc.start()
    try:
        with pytest.raises(Damaged, match="at most 8388608 are read"):
            unpacker.feed(bomb(64 << 20, before=header))
        with pytest.raises(Damaged, match="bytes after the end"):
            Unpacker(len).feed(bomb(64 << 20))
        assert tracemalloc.get_traced_memory()[1] < 8 * MAX_PADDING_BYTES
    finally:
        tracemalloc.stop()
    assert sum(written) == 0


def test_extension_headers_are_not_buffered():
    headers = []
    for number in range(100):
        entry = tarfile.TarInfo(f"{number:099d}")
        entry.type = tarfile.XHDTYPE
        headers.append(entry.tobuf(tarfile.USTAR_FORMAT))
    unpacker = Unpacker(len)
    unpacker.feed(zipped(b"".join(headers)))
    assert not unpacker._texts


def test_a_negative_size_is_an_invalid_header():
    entry = tarfile.TarInfo("state.bin")
    entry.size = -512
    with pytest.raises(Damaged, match="tar header"):
        verify(io.BytesIO(gzip.compress(entry.tobuf(tarfile.GNU_FORMAT))))
