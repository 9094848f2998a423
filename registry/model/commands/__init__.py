"""Raft commands: every change to the replicated state, as a frozen message.

The log stores each command in an ``Entry``. Record indexes inside commands are zero; the FSM
sets them. Deleting a record that does not exist succeeds unless stated otherwise. A ``problem``
field carries the proposer's validation error, reported only if the command passes the FSM's checks.

New fields go last, with a default. Tags are never reused. A server that meets an unknown tag must
stop (``registry/fsm/apply.py``).
"""
