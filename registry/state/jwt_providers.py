"""Keeps intentions from referring to a ``jwt-provider`` entry that does not exist."""

from __future__ import annotations

from typing import Final

from lictor.connect.intentions.match import providers_in
from lictor.registry.errors import Refused
from lictor.registry.model.records import ServiceIntentions

from .store import Transaction

KIND: Final = "jwt-provider"


def check_references(tx: Transaction, entry: ServiceIntentions) -> None:
    """Raise ``Refused`` if ``entry`` names an unknown provider."""
    for name in _providers(entry):
        if (KIND, name.lower()) not in tx.state.config_entries.rows:
            raise Refused(f"JWT.Providers: Referenced JWT Provider does not exist: {name}")


def check_unused(tx: Transaction, name: str) -> None:
    """Raise ``Refused`` if intentions name the provider ``name``."""
    users = [
        entry.name
        for entry in tx.state.intentions.rows.values()
        if name.lower() in map(str.lower, _providers(entry))
    ]
    if users:
        raise Refused(
            "cannot delete jwt provider config entry referenced by an intention."
            f" Provider name: {name}, intention name: {min(users)}"
        )


def _providers(entry: ServiceIntentions) -> list[str]:
    permissions = (each for source in entry.sources for each in source.permissions or ())
    return providers_in(entry.jwt, permissions)
