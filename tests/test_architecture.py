"""Rules that hold for all source files: banned calls, imports and the lock file."""

from __future__ import annotations

import ast
import functools
import graphlib
import re
import tomllib
from collections import Counter
from collections.abc import Iterator
from importlib.util import resolve_name
from pathlib import Path

import pytest

from lictor.registry.config_entries.kinds import KINDS

ROOT = Path(__file__).resolve().parents[1]
PACKAGES = ("raft", "registry", "dns", "connect", "cli")
FOLDERS = [path.parent.resolve() for path in ROOT.glob("src/lictor/*/__init__.py")]
MODULES = sorted(path for folder in FOLDERS for path in folder.rglob("*.py"))

RUNTIMES = {
    "connect/client/shared_socket.py",
    "connect/proxy/io/epoll.py",
    "connect/proxy/io/nested.py",
    "connect/proxy/io/packets.py",
    "connect/proxy/io/sockets.py",
    "raft/simulation/network.py",
    "raft/simulation/streams.py",
    "raft/simulation/world.py",
    "src/lictor/client/holder_file.py",
    "src/lictor/client/http/aio.py",
    "src/lictor/client/http/connections.py",
    "src/lictor/client/http/endpoint.py",
    "src/lictor/client/http/loop_pool.py",
    "src/lictor/client/tasks.py",
    "src/lictor/client/threads.py",
    "src/lictor/runtime/linux/addresses.py",
    "src/lictor/runtime/linux/network_namespace.py",
    "src/lictor/runtime/linux/udp_batch.py",
    "src/lictor/runtime/offload.py",
    "src/lictor/runtime/supervision.py",
    "src/lictor/runtime/system.py",
    "src/lictor/runtime/watchdog.py",
    "src/lictor/testing/network.py",
}
"""What implements a runtime: the real one, and the simulated one, whose loop keeps virtual time.

Proxy workers have their own I/O interface: see docs/design/proxy-design.md. The client's core
yields steps, which its transports and drivers carry out.
"""

ENTRY_POINTS = (
    "cli/",
    "connect/envoy/",
    "connect/sidecar/xds_forwarder.py",
    "src/lictor/process/subprocess_runner.py",
    "src/lictor/testing/settings.py",
)
"""What starts a process, or is one without an event loop, and so has no runtime."""

FILES = {"os.open", "open"}
SOCKETS = {"socket.socket"}
ROUTES = {"socket.socket", "socket.getaddrinfo"}
ALLOWED_CALLS = {
    # files that cannot be written whole; Raft's stores are handed to ``disk.run``
    "raft/storage/commit_file.py": FILES,
    "raft/storage/schema.py": FILES,
    "raft/storage/snapshot_files.py": FILES,
    "raft/storage/sqlite.py": FILES,
    "raft/storage/watermark_files.py": FILES,
    "src/lictor/runtime/directories.py": FILES,
    "connect/sidecar/access_log.py": FILES,
    "src/lictor/daemon/logs/audit_file.py": FILES,
    "src/lictor/daemon/logs/log_file.py": FILES,
    "src/lictor/process/files.py": FILES | {"os.urandom"},
    "src/lictor/process/terminal.py": FILES,
    # they wait for another thread, not for a time
    "src/lictor/process/signals.py": {"time.sleep"},
    "src/lictor/process/slow_reader.py": {"time.monotonic"},
    "src/lictor/runtime/gil.py": {"time.sleep"},
    # Unix sockets, and descriptors that pass between processes
    "connect/firewall/kernel.py": SOCKETS,
    "connect/sidecar/admin.py": {"asyncio.open_connection", "asyncio.timeout"},
    "connect/sidecar/handover/channel.py": {"asyncio.timeout"},
    "connect/sidecar/handover/rendezvous.py": SOCKETS | {"os.urandom"},
    "connect/sidecar/node_proxy_workers.py": SOCKETS | {"asyncio.wait_for"},
    "src/lictor/daemon/grpc_relay.py": SOCKETS,
    "src/lictor/daemon/logs/syslog.py": SOCKETS,
    "src/lictor/daemon/supervision/control.py": SOCKETS,
    "src/lictor/process/systemd.py": SOCKETS,
    "src/lictor/run/systemd.py": SOCKETS,
    "src/lictor/run/firewall/lasting_tables.py": {"time.sleep"},
    # a unit's network and its sockets, which a process without a runtime opens, and passes on
    "connect/firewall/connections.py": SOCKETS,
    "connect/firewall/netlink.py": SOCKETS,
    "connect/proxy/io/supply.py": SOCKETS,
    "connect/proxy/worker/units.py": SOCKETS,
    "connect/units/control.py": SOCKETS | FILES,
    "connect/units/link.py": SOCKETS,
    "connect/units/namespace.py": FILES,
    "connect/units/network.py": SOCKETS,
    "connect/units/parent.py": SOCKETS,
    "connect/units/socket_maker.py": SOCKETS,
    "src/lictor/run/container/node.py": SOCKETS,
    "src/lictor/run/container/unit_network.py": {"asyncio.timeout"},
    "src/lictor/sync/listener.py": {"socket.create_server", "socket.getaddrinfo"},
    "connect/units/pod_parent.py": SOCKETS,
    "connect/units/pod_processes.py": SOCKETS | FILES,
    "connect/units/relay_link.py": SOCKETS,
    "connect/units/succession.py": SOCKETS,
    "src/lictor/run/pod/__main__.py": SOCKETS | {"time.sleep"},  # it has no event loop
    "src/lictor/run/pod/relay.py": SOCKETS,
    # a Unix socket that knows its caller, also for commands, which have no event loop
    "src/lictor/client/http/host_tokens.py": {"socket.socket"},
    # the machine's own addresses
    "src/lictor/daemon/host_env.py": ROUTES,
    "src/lictor/daemon/hosts/defaults.py": ROUTES,
    "src/lictor/run/inbound/sources.py": SOCKETS,
    "src/lictor/run/sockets.py": ROUTES,
    # a yield to the event loop, and a thread of the blocking client
    "src/lictor/daemon/heap_profile.py": {"asyncio.sleep"},
    "src/lictor/watch/loop.py": {"time.sleep"},
}
"""Thin drivers for what a runtime does not offer, each with the calls that it needs."""

BANNED_CALLS = {
    "time.time": "clock.wall",
    "time.monotonic": "clock.now",
    "time.perf_counter": "clock.now",
    "time.sleep": "clock.sleep",
    "asyncio.sleep": "clock.sleep",
    "asyncio.timeout": "clock.timeout",
    "asyncio.wait_for": "clock.timeout",
    "asyncio.open_connection": "network.connect_stream",
    "asyncio.start_server": "network.serve_stream",
    "datetime.now": "clock.wall",
    "datetime.utcnow": "clock.wall",
    "datetime.datetime.now": "clock.wall",
    "open": "disk.read",
    "io.open": "disk.read",
    "os.open": "disk.read",
    "os.urandom": "rng",
    "secrets.token_bytes": "rng",
    "secrets.token_hex": "rng",
    "uuid.uuid4": "runtime.uuid4",
    "socket.socket": "network",
    "socket.create_connection": "network.connect_stream",
    "socket.create_server": "network.serve_stream",
    "socket.getaddrinfo": "network",
    "random.random": "rng",
    "random.choice": "rng",
    "random.randint": "rng",
    "random.uniform": "rng",
    "random.shuffle": "rng",
    "eval": "a parser",
    "exec": "a parser",
    "pickle.loads": "a codec with declared types",
    "pickle.load": "a codec with declared types",
    "os.system": "asyncio.create_subprocess_exec",
    "asyncio.create_subprocess_shell": "asyncio.create_subprocess_exec",
    "subprocess.getoutput": "subprocess.run with a list",
}
"""Each with what to use instead. Aliases of these modules are followed."""

ALWAYS_BANNED = {
    "eval",
    "exec",
    "pickle.loads",
    "pickle.load",
    "os.system",
    "asyncio.create_subprocess_shell",
    "subprocess.getoutput",
}
"""Nobody may call these, entry points included."""


def name_of(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


def module_of(path: Path) -> str:
    """The import name of the module in ``path``; ``__init__`` is kept."""
    return "lictor." + name_of(path).removeprefix("src/lictor/")[:-3].replace("/", ".")


def calls_and_imports(source: str) -> list[ast.AST]:
    kinds = (ast.Call, ast.Import, ast.ImportFrom)
    return [node for node in ast.walk(ast.parse(source)) if isinstance(node, kinds)]


@functools.cache
def nodes_of(path: Path) -> list[ast.AST]:
    """Each module is parsed and walked once, for all tests."""
    return calls_and_imports(path.read_text(encoding="utf-8"))


def origins(nodes: list[ast.AST]) -> dict[str, str]:
    """What each imported name stands for: ``{"now_in": "datetime.now"}`` and so on."""
    known: dict[str, str] = {}
    for node in nodes:
        if isinstance(node, ast.Import):
            for each in node.names:
                known[each.asname or each.name.split(".")[0]] = (
                    each.name if each.asname else each.name.split(".")[0]
                )
        elif isinstance(node, ast.ImportFrom) and not node.level and node.module:
            for each in node.names:
                known[each.asname or each.name] = f"{node.module}.{each.name}"
    return known


def calls(nodes: list[ast.AST]) -> Iterator[tuple[int, str]]:
    """Line and full name of every call whose target is a plain dotted name."""
    known = origins(nodes)
    for node in nodes:
        if not isinstance(node, ast.Call):
            continue
        parts: list[str] = []
        target = node.func
        while isinstance(target, ast.Attribute):
            parts.append(target.attr)
            target = target.value
        if isinstance(target, ast.Name):
            base = known.get(target.id, target.id)
            yield node.lineno, ".".join([base, *reversed(parts)])


def violations(path: Path, banned: set[str]) -> list[str]:
    return [
        f"{name_of(path)}:{line}: {name}; use {BANNED_CALLS[name]}"
        for line, name in calls(nodes_of(path))
        if name in banned
    ]


def test_time_network_disk_and_randomness_come_from_the_runtime():
    wrong = []
    for path in MODULES:
        name = name_of(path)
        if name not in RUNTIMES and not name.startswith(ENTRY_POINTS):
            allowed = ALLOWED_CALLS.get(name, set())
            wrong += violations(path, set(BANNED_CALLS) - allowed)
    assert wrong == []


def test_a_module_that_promises_no_io_imports_none():
    promise = re.compile(r'""".*\b(Pure|Sans-IO|[Nn]o I/O)\b')
    pure = [path for path in MODULES if promise.match(path.read_text(encoding="utf-8"))]
    assert {
        f"{name_of(path)}: {name}"
        for path in pure
        for name in origins(nodes_of(path)).values()
        if name.split(".")[0] in {"asyncio", "aiohttp", "os", "socket", "threading", "time"}
    } == {
        "connect/xds/sockets.py: socket",  # for its constants
        "src/lictor/run/variables.py: os",  # for fsdecode
    }


def test_nothing_is_unpickled_evaluated_or_given_to_a_shell():
    assert [each for path in MODULES for each in violations(path, ALWAYS_BANNED)] == []
    assert [
        f"{name_of(path)}:{node.lineno}: shell="
        for path in MODULES
        for node in nodes_of(path)
        if isinstance(node, ast.Call)
        and any(keyword.arg == "shell" for keyword in node.keywords)
        and "subprocess" in ast.unparse(node.func)
    ] == []


def test_no_pipe_is_given_to_the_event_loop():
    """uvloop closes its descriptor twice, and the second time it may be another thread's."""
    assert [
        f"{name_of(path)}:{node.lineno}"
        for path in MODULES
        for node in nodes_of(path)
        if isinstance(node, ast.Call)
        and getattr(node.func, "attr", "") in {"connect_read_pipe", "connect_write_pipe"}
    ] == []


MAKES_A_TLS_CONTEXT = {
    "ssl.SSLContext": None,
    "ssl.create_default_context": None,
    "ssl._create_unverified_context": None,
    "aiohttp.request": "connector=",
    "aiohttp.ClientSession": "connector=",
    "aiohttp.TCPConnector": "ssl=",
    "http.client.HTTPSConnection": "context=",
    "urllib.request.HTTPSHandler": "context=",
    "urllib.request.urlopen": "context=",
}
"""Calls that make a context with Python's defaults, and the argument that prevents it."""

PASS_A_CONTEXT_ELSEWHERE = {
    "src/lictor/client/aiohttp_resolver.py",  # the application's own options
    "src/lictor/client/http/loop_pool.py",  # with each request, since certificates are replaced
}


def test_every_tls_context_is_made_by_one_function():
    wrong = []
    for path in MODULES:
        nodes = nodes_of(path)
        for line, name in calls(nodes):
            if name in MAKES_A_TLS_CONTEXT and name_of(path) not in PASS_A_CONTEXT_ELSEWHERE:
                given = {
                    f"{keyword.arg}="
                    for node in nodes
                    if isinstance(node, ast.Call) and node.lineno == line
                    for keyword in node.keywords
                }
                if MAKES_A_TLS_CONTEXT[name] not in given:
                    wrong.append(f"{name_of(path)}:{line}: {name}; use tls_context.new_context")
    assert wrong == []


def test_the_search_for_banned_calls_finds_them():
    code = "import time as t\nfrom time import sleep as nap\nt.time()\nnap(1)\nopen('x')\n"
    assert [name for _, name in calls(calls_and_imports(code))] == [
        "time.time",
        "time.sleep",
        "open",
    ]


IMPORT = re.compile(r"^ *(?:from (\S+) )?import (\([^)]*\)|.*)", re.MULTILINE)


def imported(path: Path) -> Iterator[str]:
    """The dotted name of everything that a file imports. Parsing every test takes seconds."""
    for origin, members in IMPORT.findall(path.read_text(encoding="utf-8")):
        for member in re.findall(r"(?:^|[(,])\s*([\w.]+)", members):
            yield f"{origin}.{member}" if origin else member


def test_packages_are_imported_by_their_full_name():
    tests = sorted((ROOT / "tests").rglob("*.py"))
    wrong = [
        f"{name_of(path)}: import {name}; say lictor.{name}"
        for path in [*MODULES, *tests]
        for name in imported(path)
        if name.split(".")[0] in PACKAGES
    ]
    assert wrong == []


@pytest.mark.parametrize("package", PACKAGES)
def test_the_import_name_links_to_the_package(package):
    link = ROOT / "src" / "lictor" / package
    assert link.is_symlink()
    assert link.resolve() == ROOT / package


def test_no_source_folder_has_more_than_30_files():
    sizes = Counter(name_of(path.parent) for path in MODULES)
    assert {folder: size for folder, size in sizes.items() if size > 30} == {}


LIST_THE_KINDS_OF_ROUTE = {
    "connect/discovery/gateway_binding.py",  # the listeners that each binds to
    "connect/discovery/gateway_entries.py",  # their structs
    "connect/xds/gateways/api.py",  # Envoy's resources for each
    "registry/config_entries/api_gateway.py",  # their validation and declarations
    "registry/config_entries/shapes.py",  # generated
    "registry/model/format_version.py",  # the version that added each
}
"""The modules that a new kind of route must change."""


def test_few_modules_list_the_kinds_of_route():
    """The others use ``AnyRoute``, ``AnyWithStatus`` or a property of ``Kind``."""
    spellings = [
        (kind.body.__name__, kind.name.upper().replace("-", "_"), f'"{kind.name}"')
        for kind in KINDS.values()
        if kind.is_route
    ]

    def kinds_in(path: Path) -> int:
        source = path.read_text(encoding="utf-8")
        return sum(any(name in source for name in names) for names in spellings)

    assert {name_of(path) for path in MODULES if kinds_in(path) > 1} == LIST_THE_KINDS_OF_ROUTE


def test_only_tables_of_data_are_exempt_from_the_formatter():
    wrong = []
    for path in MODULES:
        source = path.read_text(encoding="utf-8")
        if "# fmt:" not in source:
            continue
        lines = source.split("\n")
        ends_of_tables = {
            node.end_lineno
            for node in ast.walk(ast.parse(source))
            if isinstance(node, ast.Assign | ast.AnnAssign)
            and re.match(r"\s*([A-Z0-9_]+|__slots__|__all__)\b", lines[node.lineno - 1])
        }
        exempt = {number for number, line in enumerate(lines, 1) if "# fmt:" in line}
        wrong += [f"{name_of(path)}:{number}" for number in sorted(exempt - ends_of_tables)]
    assert wrong == []


def test_no_test_module_is_imported():
    """What tests share is in ``tests/support``."""
    paths = sorted((ROOT / "tests").rglob("*.py"))
    test_modules = {path.stem for path in paths if path.stem.startswith("test_")} | {"conftest"}
    wrong = [
        f"{name_of(path)}: {name}"
        for path in paths
        for name in imported(path)
        if test_modules & set(name.split("."))
    ]
    assert wrong == []


def test_the_lock_names_every_dependency_exactly_once_and_no_host():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    required = [*project["dependencies"], *project["optional-dependencies"]["dev"]]
    names = {canonical(re.split(r"[<>=!~\[; ]", each)[0]) for each in required}
    lines = (ROOT / "requirements.lock").read_text().splitlines()
    locked = [re.fullmatch(r"([\w.-]+)==[\w.+!]+", line) for line in lines]
    assert all(locked), [line for line, match in zip(lines, locked, strict=True) if not match]
    pinned = [canonical(match[1]) for match in locked if match]
    assert len(pinned) == len(set(pinned))
    assert names - set(pinned) <= {"lictor"}  # one extra includes the others
    assert "lictor" not in pinned


def canonical(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


@functools.cache
def import_graph() -> dict[str, set[str]]:
    """What each module imports, also inside functions and under ``TYPE_CHECKING``."""
    paths = {module_of(path).removesuffix(".__init__"): path for path in MODULES}
    graph: dict[str, set[str]] = {name: set() for name in paths}
    for name, path in paths.items():
        package = module_of(path).rpartition(".")[0]
        for node in nodes_of(path):
            if isinstance(node, ast.Import):
                graph[name] |= {each.name for each in node.names} & paths.keys()
            elif isinstance(node, ast.ImportFrom):
                origin = resolve_name("." * node.level + (node.module or ""), package)
                members = [f"{origin}.{each.name}" for each in node.names]
                graph[name] |= {
                    each if each in paths else origin for each in members
                } & paths.keys()
    return graph


def test_there_is_no_import_cycle_outside_the_raft_core():
    core = "lictor.raft.core."  # one state machine in several files
    graph = {
        name: {each for each in imports if not (name.startswith(core) and each.startswith(core))}
        for name, imports in import_graph().items()
    }
    graphlib.TopologicalSorter(graph).prepare()  # raises CycleError, which names the modules


def test_the_search_for_cycles_finds_the_one_in_the_raft_core():
    with pytest.raises(graphlib.CycleError, match=r"lictor\.raft\.core"):
        graphlib.TopologicalSorter(import_graph()).prepare()
