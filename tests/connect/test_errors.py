import importlib
import re
from pathlib import Path

import lictor.connect
from lictor.connect.errors import ConnectError

ROOT = Path(lictor.connect.__file__).parent


def test_every_exception_class_derives_from_the_base():
    found = []
    for path in ROOT.rglob("*.py"):
        module = ".".join(("lictor.connect", *path.relative_to(ROOT).with_suffix("").parts))
        names = re.findall(r"(?m)^class (\w+)\(.*(?:Error|Exception)\b", path.read_text())
        found += (getattr(importlib.import_module(module), name) for name in names)
    assert len(found) > 10
    assert [each for each in found if not issubclass(each, ConnectError)] == []
