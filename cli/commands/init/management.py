"""Replaces the management token of a running cluster, and in the directory's files.

Invariants
    I1  ``init.json`` has the new token before the cluster does, and the old one is deleted last.
        So an interrupted run locks nobody out, and the same command completes it.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from random import SystemRandom

from msgspec.structs import replace

from lictor.process.terminal import echo

from . import templates
from .directory import Directory
from .inventory import Inventory, Token, new_token
from .plan import OPERATOR, SECRET, File


def with_next_token(inventory: Inventory) -> tuple[Inventory, Token]:
    """``inventory`` with a token to rotate to: that of an interrupted run, or a new one."""
    token = inventory.next_management or new_token(SystemRandom())
    return replace(inventory, next_management=token), token


def switch_files(directory: Directory, inventory: Inventory, token: Token) -> Inventory:
    """Write ``token`` into the files; return the inventory in which the old one is retired."""
    for file in _changed_files(directory, inventory, token):
        directory.write([file])
        echo(f"Updated {directory.path / file.path}")
    retired = (*inventory.retired, inventory.management)
    return replace(inventory, management=token, next_management=None, retired=retired)


def _changed_files(directory: Directory, inventory: Inventory, token: Token) -> Iterator[File]:
    """Only the secret changes, so a user's edits stay."""
    old = inventory.management.secret
    for path in (OPERATOR, *(f"{host.name}/secrets.hcl" for host in inventory.hosts)):
        text = os.fsdecode(directory.read(path) or b"")
        if old in text:
            content = os.fsencode(templates.with_replaced(text, old, token.secret))
            yield File(path, content, SECRET, replaces=True)
