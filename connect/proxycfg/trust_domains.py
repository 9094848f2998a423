"""The same name or identity in several trust domains, while a datacenter changes its own. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence


def renamed(sni: str, known: Iterable[str], domain: str) -> str:
    """``sni`` in ``domain``, if it is a name in one of the ``known`` trust domains."""
    for each in known:
        if sni.endswith(f".{each}"):
            return sni.removesuffix(each) + domain
    return sni


def in_each(identities: Iterable[str], domains: Sequence[str]) -> list[str]:
    """The SPIFFE IDs ``identities`` in every one of ``domains``."""
    paths = (identity.removeprefix("spiffe://").partition("/")[2] for identity in identities)
    return [f"spiffe://{domain}/{path}" for path in paths for domain in domains]
