"""How random the tests are, which of them may start agents, and the fixtures of the reference site.

Only ``make soak`` is random. It sets ``LICTOR_SOAK=1``, and every Hypothesis test then draws from
the seed it is given, and tries many more examples than the number written at the test.

A test fails if it starts an agent without the marker ``acceptance`` or ``story``. The markers
decide which command runs a test: see ``support/passes.py`` and ``support/requirements.py``.
"""

from __future__ import annotations

import gc
import re
import signal
import ssl
import subprocess
from collections.abc import Generator
from typing import TYPE_CHECKING, Any, Final

import pytest
import structlog
from hypothesis import settings
from structlog.dev import ConsoleRenderer, plain_traceback

from lictor.runtime.tls_context import IsolatedSocket

pytest.register_assert_rewrite("support")

from support import requirements  # noqa: E402 - after the registration
from support.soak import SOAK  # noqa: E402

if TYPE_CHECKING:
    from support.site.base import Site

pytest_plugins = ["support.passes", "support.cpu_times", "support.forking"]

MORE_EXAMPLES: Final = 20
AGENT_COMMAND: Final = re.compile(r"\b(lictor(\.[\w.]+)?|consul) (agent|demo|connect proxy)\b")
POPEN: Final = subprocess.Popen.__init__

OF_A_TEST: Final = "_hypothesis_internal_use_settings"
"""Where Hypothesis keeps a test's settings. It has no public way to change them later."""

# A shell's background job ignores SIGINT and SIGQUIT, and `nohup` ignores SIGHUP. Children inherit
# an ignored signal, but not a handler.
signal.signal(signal.SIGINT, signal.default_int_handler)
for _number in (signal.SIGHUP, signal.SIGQUIT):
    if signal.getsignal(_number) is signal.SIG_IGN:
        signal.signal(_number, lambda *_: None)

# Tests hold a TLS connection while a proxy refuses others, whose errors must not reach it.
ssl.SSLContext.sslsocket_class = IsolatedSocket

# The default renderer highlights the source and variables of a traceback, which takes seconds.
if hasattr(ConsoleRenderer, "get_active"):  # not in the lowest version of structlog
    ConsoleRenderer.get_active().exception_formatter = plain_traceback

settings.register_profile("gate", derandomize=True, deadline=None)
settings.load_profile("gate")


def soaked(fixed: settings) -> settings:
    """``fixed``, but random and longer."""
    return settings(
        fixed,
        derandomize=False,
        max_examples=fixed.max_examples * MORE_EXAMPLES,
        print_blob=True,
    )


def start_unless_agent(process: subprocess.Popen, args: Any, *more: Any, **options: Any) -> None:
    """``Popen.__init__`` for a test without the marker ``acceptance``."""
    line = " ".join(map(str, args)) if isinstance(args, list | tuple) else str(args)
    if AGENT_COMMAND.search(line):
        pytest.fail(f"a test that runs this needs the marker `acceptance`: {line}")
    POPEN(process, args, *more, **options)


def pytest_configure(config: pytest.Config) -> None:
    requirements.register_markers(config)


@pytest.hookimpl(tryfirst=True)  # before any fixture
def pytest_runtest_setup(item: pytest.Item) -> None:
    requirements.enforce(item)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Refuse agent processes to a test without the marker, and to its fixtures."""
    with pytest.MonkeyPatch.context() as patch:
        if not (item.get_closest_marker("acceptance") or item.get_closest_marker("story")):
            patch.setattr(subprocess.Popen, "__init__", start_unless_agent)
        return (yield)


def uses_process_site(item: Any) -> bool:
    params = item.callspec.params if hasattr(item, "callspec") else {}
    return "process_site" in item.fixturenames or params.get("site") == "process"


@pytest.hookimpl(wrapper=True, tryfirst=True)  # before -m selects, and after any other sorting
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Generator[None]:
    for item in items:
        requirements.mark_implied(item)
        if uses_process_site(item):
            item.add_marker("alone")  # so that one worker builds it, once
    if SOAK:
        soak(items)
    yield
    items.sort(key=uses_process_site)  # it runs until the session ends


@pytest.fixture(scope="module", autouse=True)
def _own_log_settings() -> Generator[None]:
    """A command that runs in this process sets the log level; the next file must not inherit it."""
    before = structlog.get_config()
    yield
    structlog.configure(**before)


@pytest.fixture(scope="session")
def _simulated_site(tmp_path_factory: pytest.TempPathFactory) -> Generator[Site]:
    from support.site.simulated import SimulatedSite

    from lictor.raft.simulation.world import World

    with World(seed=1) as world:
        built = SimulatedSite(world, tmp_path_factory.mktemp("site"))
        built.run(built.build())
        yield built
        built.run(built.load.stop())


@pytest.fixture(scope="session")
def _process_site(tmp_path_factory: pytest.TempPathFactory) -> Generator[Site]:
    from support.site.processes import ProcessSite

    with ProcessSite(tmp_path_factory.mktemp("site")) as built:
        yield built


@pytest.fixture
def simulated_site(_simulated_site: Site) -> Site:
    """The reference site in virtual time. Tests share it, so leave it working."""
    return _simulated_site


@pytest.fixture
def process_site(_process_site: Any) -> Generator[Site]:
    """The reference site as processes. Tests share it, so leave it working."""
    _process_site.load.is_paused = False
    yield _process_site
    _process_site.load.is_paused = True  # other tests need the CPU
    print(_process_site.logs())  # shown if the test failed


@pytest.fixture(
    params=[
        "simulated",
        pytest.param("process", marks=[pytest.mark.acceptance, pytest.mark.needs_envoy]),
    ]
)
def site(request: pytest.FixtureRequest) -> Site:
    """The reference site in each of its forms."""
    return request.getfixturevalue(f"{request.param}_site")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the collector off the test modules: a full collection stalls the servers in threads."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.set_threshold(10_000)  # most objects of a test are then freed without being scanned
        gc.enable()


def soak(items: list[pytest.Item]) -> None:
    """Have every Hypothesis test try other examples, and more of them."""
    functions, machines = set(), set()
    for item in items:
        function = getattr(item, "obj", None)
        function = getattr(function, "__func__", function)
        if hasattr(function, OF_A_TEST):
            functions.add(function)
        elif hasattr(function, "_hypothesis_state_machine_class"):
            machines.add(getattr(item, "cls", None))
    for function in functions:
        setattr(function, OF_A_TEST, soaked(getattr(function, OF_A_TEST)))
    for machine in machines:
        machine.settings = soaked(machine.settings)
