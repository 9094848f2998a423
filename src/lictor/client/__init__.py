"""The Python client of Lictor and Consul: keys, discovery, locks and live settings.

    with Client("127.0.0.1:8500") as c:
        c.kv.put("app/pool", "10")
        with c.register("web", port=8080), c.lock("jobs/report") as held:
            ...

Names are imported on first use: ``Client`` loads no asyncio, and a proxy loads only the transport.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = [
    "AgentError",
    "AsyncClient",
    "AsyncHold",
    "AsyncWatch",
    "BadConnectionSettings",
    "Check",
    "Client",
    "ClientClosed",
    "ClientError",
    "ConfigEntry",
    "Difference",
    "Entry",
    "ErrorCode",
    "Gone",
    "HealthCheck",
    "HeldLock",
    "Hold",
    "Instance",
    "Intention",
    "InvalidRequest",
    "InvalidSettings",
    "KeyChange",
    "LiveSettings",
    "Locality",
    "LockConflict",
    "LockTimeout",
    "NoLeader",
    "Node",
    "NodeService",
    "NodeServices",
    "NotFound",
    "Op",
    "OutcomeUnknown",
    "PermissionDenied",
    "RateLimited",
    "Refused",
    "Registration",
    "Revision",
    "Session",
    "SkippedKey",
    "TagsAndMeta",
    "TransactionFailed",
    "Undelete",
    "Unreachable",
    "Watch",
    "Weights",
]

if TYPE_CHECKING:
    from lictor.error_codes import ErrorCode

    from .async_client import AsyncClient
    from .core.api import AsyncWatch, Watch
    from .core.history import Difference
    from .core.kv import Op
    from .core.live_settings import LiveSettings
    from .core.lock_holder import HeldLock
    from .core.records import (
        ConfigEntry,
        Entry,
        HealthCheck,
        Instance,
        Intention,
        KeyChange,
        Locality,
        Node,
        NodeService,
        NodeServices,
        Revision,
        Session,
        SkippedKey,
        TagsAndMeta,
        Undelete,
        Weights,
    )
    from .core.registration import Check, Registration
    from .errors import (
        AgentError,
        BadConnectionSettings,
        ClientClosed,
        ClientError,
        Gone,
        InvalidRequest,
        InvalidSettings,
        LockConflict,
        LockTimeout,
        NoLeader,
        NotFound,
        OutcomeUnknown,
        PermissionDenied,
        RateLimited,
        Refused,
        TransactionFailed,
        Unreachable,
    )
    from .holds import AsyncHold, Hold
    from .sync_client import Client
else:
    _MODULES = {
        "async_client": "AsyncClient",
        "sync_client": "Client",
        "holds": "AsyncHold Hold",
        "core.api": "AsyncWatch Watch",
        "core.history": "Difference",
        "core.kv": "Op",
        "core.live_settings": "LiveSettings",
        "core.lock_holder": "HeldLock",
        "core.records": "ConfigEntry Entry HealthCheck Instance Intention KeyChange Node Revision"
        " SkippedKey Undelete"
        " Locality NodeService NodeServices Session TagsAndMeta Weights",
        "core.registration": "Check Registration",
    }
    """Every other name is in ``errors``."""

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        module = next((each for each, names in _MODULES.items() if name in names.split()), "errors")
        globals()[name] = value = getattr(import_module(f"{__name__}.{module}"), name)
        return value

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
