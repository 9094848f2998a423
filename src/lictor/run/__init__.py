"""The ``lictor run`` process: a program, its registration and its sidecar."""

import lictor.process.structlog_import  # noqa: F401
