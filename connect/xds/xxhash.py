"""XXH64 with seed 0, which Envoy's matchers use. Source: the xxHash specification."""

from __future__ import annotations

from typing import Final

_MASK: Final = 2**64 - 1
_P1: Final = 0x9E3779B185EBCA87
_P2: Final = 0xC2B2AE3D27D4EB4F
_P3: Final = 0x165667B19E3779F9
_P4: Final = 0x85EBCA77C2B2AE63
_P5: Final = 0x27D4EB2F165667C5


def _rotated(value: int, bits: int) -> int:
    value &= _MASK
    return (value << bits | value >> (64 - bits)) & _MASK


def _round(state: int, lane: int) -> int:
    return _rotated(state + lane * _P2, 31) * _P1 & _MASK


def xxh64(data: bytes) -> int:
    """The hash of ``data``."""

    def word(at: int, size: int = 8) -> int:
        return int.from_bytes(data[at : at + size], "little")

    state, at = _P5, len(data) // 32 * 32
    if at:
        lanes = [_P1 + _P2, _P2, 0, -_P1]
        for stripe in range(0, at, 32):
            lanes = [_round(lane, word(stripe + 8 * n)) for n, lane in enumerate(lanes)]
        state = sum(map(_rotated, lanes, (1, 7, 12, 18)))
        for lane in lanes:
            state = (state ^ _round(0, lane)) * _P1 + _P4
    state += len(data)
    while len(data) - at >= 8:
        state, at = _rotated(state ^ _round(0, word(at)), 27) * _P1 + _P4, at + 8
    if len(data) - at >= 4:
        state, at = _rotated(state ^ word(at, 4) * _P1, 23) * _P2 + _P3, at + 4
    for byte in data[at:]:
        state = _rotated(state ^ byte * _P5, 11) * _P1
    state &= _MASK
    state = (state ^ state >> 33) * _P2 & _MASK
    state = (state ^ state >> 29) * _P3 & _MASK
    return state ^ state >> 32
