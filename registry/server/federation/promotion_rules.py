"""When a datacenter may be promoted, and whose promotion it follows. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from lictor.registry.model.promotion import Promotion, Standing


def objections(
    own: Standing, others: Mapping[str, Standing], *, needed: Collection[str]
) -> Iterator[str]:
    """Why a promotion would make two primaries, or lose records of the ``needed`` streams."""
    if own.reaches_primary:
        yield f"a server of the primary {own.primary} still answers"
    for stream in needed:
        if stream == "tokens" and stream not in own.indexes:
            yield (
                "the global tokens were not replicated (acl.enable_token_replication), "
                "so only local tokens stay valid"
            )
        elif stream not in own.indexes:
            yield f"the stream {stream} was never replicated"
    for name, other in sorted(others.items()):
        if other.primary != own.primary:
            if other.promotion and own.primary in other.promotion.former_names:
                yield f"{name} knows that {other.primary} was promoted already"
        elif other.reaches_primary:
            yield f"{name} still reaches {own.primary}"
        elif any(other.indexes.get(stream, 0) > index for stream, index in own.indexes.items()):
            yield f"{name} may have later changes of {own.primary}, and loses them"


def must_follow(new: Promotion, own: Standing, identities: Collection[str]) -> bool:
    """Whether ``new`` is the latest promotion of the federation that has these ``identities``.

    A datacenter that has never replicated has no identity, and goes by its primary's name.
    """
    known = set(identities)
    if own.promotion is not None:
        if own.promotion.rank >= new.rank:
            return False
        known |= {own.promotion.identity, *own.promotion.former_identities}
    if not known:
        return own.primary in {new.primary, *new.former_names}
    return not known.isdisjoint({new.identity, *new.former_identities})
