"""Imports structlog without its optional libraries. A daemon's package imports this first."""

import sys
from importlib import import_module

# structlog imports these if they are installed, for features that no daemon uses. That would double
# its import time and add megabytes to every agent and proxy.
_HIDDEN = [name for name in ("rich", "greenlet", "colorama") if name not in sys.modules]
sys.modules.update(dict.fromkeys(_HIDDEN))  # type: ignore[arg-type]  # None fails the import
try:
    import_module("structlog")
finally:
    for _name in _HIDDEN:
        del sys.modules[_name]
