"""Bytes become text in one place."""

import pytest

from lictor.runtime.text import NotText, decode_text


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"a\n\xe9\n", r"line 2 .* UTF-8 \(byte 0xE9\)"),
        (b"\xef\xbb\xbfa\n\xe9\n", r"line 2 .* UTF-8 \(byte 0xE9\)"),
        ("\ufeffa\nb\n".encode("utf-16-be") + b"\xdc\x00", r"line 3 .* UTF-16-BE \(byte 0xDC\)"),
        ("\ufeffa\n".encode("utf-16-le") + b"b", r"line 2 .* UTF-16-LE \(byte 0x62\)"),
    ],
)
def test_a_bad_byte_is_named_with_its_line(content, message):
    with pytest.raises(NotText, match=message):
        decode_text(content)
