"""Suggestions for a mistyped command or flag. Import this only on error: it loads difflib."""

from __future__ import annotations

from collections.abc import Iterable
from difflib import SequenceMatcher
from typing import Final

MIN_SIMILARITY: Final = 0.66
"""Just low enough for one wrong letter in a word of three."""

MAX_SUGGESTIONS: Final = 3


def closest(typed: str, known: Iterable[str]) -> list[str]:
    """The words with the letters of ``typed``, that begin with it, or most like it; often none."""
    typed, words = typed.lower().replace("_", "-"), sorted(known)
    swapped = [word for word in words if sorted(word) == sorted(typed)]
    longer = [word for word in words if len(typed) > 1 and word.startswith(typed)]
    if swapped or longer:
        return (swapped or longer)[:MAX_SUGGESTIONS]
    scores = {word: SequenceMatcher(None, word, typed).ratio() for word in words}
    best = max([MIN_SIMILARITY, *scores.values()])
    return [word for word in words if scores[word] == best][:MAX_SUGGESTIONS]
