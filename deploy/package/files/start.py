"""Runs the command. The first argument is the name under which ``bin/lictor`` was called."""

import sys

from lictor.cli.entry import main

del sys.argv[0]
main()
