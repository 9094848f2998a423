"""Lists what the importable Lictor offers to programs, as subjects with their details.

This file also runs as a script on a release's code, so each function imports what it needs.
"""

import ast
import inspect
import json
import re
import sys
from importlib import import_module
from pathlib import Path

import lictor

ROOT = Path(lictor.__file__).parents[2]

PUBLIC_MODULES = (
    "client", "client.aiohttp_resolver", "client.httpx_transport", "client.requests_adapter",
    "connect.client", "testing",
    "raft.config", "raft.errors", "raft.machine", "raft.membership", "raft.node", "raft.simulation",
    "raft.storage", "raft.transport", "raft.transport.handshake", "runtime.system",
)  # fmt: skip
"""The modules of ``lictor`` that the manual or an example imports."""


def python():
    """``module:name`` and ``module:Class.member`` of the public modules, with parameters."""
    found = {}
    for name in PUBLIC_MODULES:
        module = import_module(f"lictor.{name}")
        found |= described(module, offered_names(module))
    return found


def in_manual(python_names):
    """The ``python_names`` that an example spells, or the code in a page about their library."""
    raft_words = words_in("docs/design/raft.md", "examples/raft_dictionary.py")
    other_words = words_in("README.md", "docs/**/python*.md", "examples/**/*.py")

    def is_shown(subject):
        module, _, name = subject.partition(":")
        words = raft_words if module.startswith(("lictor.raft", "lictor.runtime")) else other_words
        # the manual lists the error codes by their values
        return name.startswith("ErrorCode.") or name.rpartition(".")[2] in words

    return {subject: details for subject, details in python_names.items() if is_shown(subject)}


def words_in(*patterns):
    """The words in the matching programs, and in the code of the matching pages."""
    code = []
    for path in (path for pattern in patterns for path in ROOT.glob(pattern)):
        text = path.read_text(encoding="utf-8")
        code += [text] if path.suffix == ".py" else re.findall(r"(?s)```.*?```|`[^`]+`", text)
    return set(re.findall(r"\w+", "\n".join(code)))


def offered_names(module):
    """Its ``__all__``, or else the public names that it defines and does not merely import."""
    source = Path(module.__file__).read_text(encoding="utf-8")
    if hasattr(module, "__all__"):  # optional names are added for type checkers only
        return [*module.__all__, *re.findall(r'__all__ \+= \["(\w+)"', source)]
    names = []
    for node in ast.parse(source).body:
        match node:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                names.append(name)
            case ast.AnnAssign(ast.Name(name)) | ast.Assign([ast.Name(name)]):
                names.append(name)
    return [name for name in names if not name.startswith("_")]


def described(module, names):
    """The subjects and parameters of those ``names`` that ``module`` has."""
    found = {}
    for name in filter(lambda name: hasattr(module, name), names):
        value, subject = getattr(module, name), f"{module.__name__}:{name}"
        found[subject] = parameters(value)
        found |= {f"{subject}.{member}": parameters(each) for member, each in members(value)}
    return found


def members(value):
    """The public attributes of a class of ours, inherited ones included."""
    if inspect.isclass(value):
        for base in filter(is_ours, reversed(value.__mro__)):
            for name in vars(base):
                if not name.startswith("_"):
                    yield name, getattr(base, name, None)


def is_ours(value):
    return value.__module__.startswith("lictor.")


def parameters(value):
    """The names by which a function or class of ours takes arguments."""
    if not callable(value):  # a cached property counts as a routine
        return []
    if not ((inspect.isroutine(value) or inspect.isclass(value)) and inspect.getmodule(value)):
        return []
    if not is_ours(value) or hasattr(value, "__members__"):  # an enum's depend on Python's version
        return []
    try:
        listed = inspect.signature(value).parameters.values()
    except ValueError:  # the constructor is a built-in one, such as an exception's
        return []
    by_name = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)
    return [each.name for each in listed if each.kind in by_name and each.name != "self"]


def client():
    """The methods below the client's attributes, such as ``kv.get``, with their parameters."""
    from docgen.python_client import GROUPS

    return {
        f"{attribute}.{name}": parameters(method)
        for attribute, group in GROUPS.items()
        for name, method in members(group)
    }


def settings():
    """The keys that a configuration file may hold, and whether they take effect and reload."""
    from lictor.registry.config.schema import ListOf, Shape
    from lictor.registry.config.sources import FILE

    def walk(shape, prefix):
        for name, kind in shape.fields.items():
            key = shape.keys.get(name)
            if key is None or key.support == "implemented":
                yield prefix + name, ["implemented", *["reload"] * bool(key and key.reload)]
            elif key.support == "ignored":
                yield prefix + name, []
            inner = kind.shape if isinstance(kind, ListOf) else kind
            if isinstance(inner, Shape) and name != "sidecar_service":  # it repeats `service`
                yield from walk(inner, f"{prefix}{name}.")

    return dict(walk(FILE, ""))


def flags():
    """The commands, with their flags."""
    from lictor.cli.commands.base import Group
    from lictor.cli.main import COMMANDS, load

    def walk(path, command):
        yield path, [f"-{flag.word}" for flag in getattr(command, "flags", ())]
        if isinstance(command, Group):
            for name, inner in command.commands.items():
                yield from walk(f"{path} {name}", inner)

    return dict(row for name in COMMANDS for row in walk(name, load(name)))


def metrics():
    """The metrics, with their types and labels, also under Consul's names."""
    from docgen.metrics import declared

    from lictor.registry.telemetry.consul_names import ALIASES

    own = {each.name: [f"type={each.kind}", *each.labels] for each in declared()}
    return own | {each.name: list(filter(None, (each.label, *each.keeps))) for each in ALIASES}


KINDS = {each.__name__: each for each in (python, client, settings, flags, metrics)}

if __name__ == "__main__":
    sys.path.append(str(ROOT / "tests"))  # for the release's `docgen`
    lists = {kind: list_names() for kind, list_names in KINDS.items()}
    json.dump(lists | {"python": in_manual(lists["python"])}, sys.stdout)
