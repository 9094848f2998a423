"""Random changes of a list of endpoints."""

from msgspec.structs import replace

from lictor.connect.proxycfg.snapshot import Endpoint


def endpoints(count):
    return tuple(Endpoint(host=f"10.0.0.{n}", port=80, identity="id") for n in range(count))


def churned(rng, listed):
    """``listed`` with one endpoint removed, changed or added; addresses may repeat."""
    found, at = list(listed), rng.randrange(len(listed) + 1)
    fields = {"weight": rng.choice((1, 2, 99_999)), "priority": rng.choice((0, 0, 2))}
    if at < len(found) and rng.random() < 0.7:
        found[at : at + 1] = [replace(found[at], **fields)] if rng.random() < 0.5 else []
    else:
        host, port = f"10.0.0.{rng.randrange(60)}", rng.choice((0, 80, 80, 81))
        found.insert(at, Endpoint(host=host, port=port, identity="id", **fields))
    return tuple(found)
