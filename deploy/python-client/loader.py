"""``lictor.py`` of the distribution ``lictor-client``: replaces itself with the package ``lictor``.

That is the whole of Lictor if it is anywhere on the path, and otherwise the client alone. Unlike a
``.pth`` file, this also works in a folder that ``pip install --target`` has filled.
"""

import sys
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import module_from_spec
from pathlib import Path

_OWN = Path(__file__).with_name("lictor_client")


def _find_package() -> ModuleSpec:
    others = [entry for entry in sys.path if Path(entry).name != _OWN.name]
    specs = [PathFinder.find_spec(__name__, [entry]) for entry in others]
    # An editable installation may have a finder in place of an entry in the path.
    later = sys.meta_path[sys.meta_path.index(PathFinder) + 1 :]
    specs += [each.find_spec(__name__, None) for each in later if hasattr(each, "find_spec")]
    for spec in (*specs, PathFinder.find_spec(__name__, [str(_OWN)])):
        if spec and spec.origin and spec.submodule_search_locations:
            return spec
    raise ModuleNotFoundError(f"{_OWN} is missing: install lictor-client again", name=__name__)


_spec = _find_package()
sys.modules[__name__] = _package = module_from_spec(_spec)
_spec.loader.exec_module(_package)
