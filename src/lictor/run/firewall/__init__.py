"""``-close-port``: the tables that close the port of a program, during a run and after it."""
