"""The processes of the built-in proxy: the sidecar, the node proxy and their handover."""

import lictor.process.structlog_import  # noqa: F401
