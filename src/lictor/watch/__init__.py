"""Watches, as ``lictor watch`` and an agent's ``watches`` run them."""
