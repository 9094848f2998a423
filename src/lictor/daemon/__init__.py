"""The ``lictor agent`` process."""

import lictor.process.structlog_import  # noqa: F401
