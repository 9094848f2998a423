"""The examples in README.md and docs/ work, links resolve, and generated pages are current.

In a console block, a line that starts with ``$`` is a command. The other lines are its output, in
which ``...`` matches anything. An ``hcl`` block that begins with ``# NAME.hcl`` is saved as that
file. Blocks run in order against one shared agent; those in ``OWN_AGENT`` do not. Commands that
cannot run here (``make``, ``docker compose``, daemons) are only checked for valid targets and
flags. A shell variable, or a ``lictor run`` that ends with ``&``, lasts to the end of its page.
"""

from __future__ import annotations

import ast
import os
import re
import shlex
import subprocess
import sys
import time
import tomllib
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from itertools import takewhile
from pathlib import Path

import pytest
import yaml
from docgen import GENERATED, metrics
from prometheus_client.parser import text_string_to_metric_families
from support import programs
from support.markdown import FENCE, ROOT, Command, blocks, commands, matches, steps
from support.polling import attempts
from support.processes import MESH, Agent, free_port, lictor_command, new_agent
from support.shell_path import path_with_programs

from lictor import __version__
from lictor.registry.doctor.titles import FAULTS
from lictor.registry.model.format_version import FORMAT_VERSION

MKDOCS = ROOT / "mkdocs.yml"
PAGES = sorted([ROOT / "README.md", *(ROOT / "docs").rglob("*.md")])

SHIPPED_FOLDERS = (
    "cli", "connect", "deploy", "dns", "docs/monitoring", "examples", "raft", "registry", "src",
)  # fmt: skip
MANUAL_ADDRESS = re.compile(r"(?<![\w/])docs/([\w/.-]*\w)(?:#([\w-]+))?")

RUN_ELSEWHERE = {
    "automation.md": "soak/hosts/automation.py",
    "containers.md": "acceptance/install/test_deployment.py",
    "docker.md": "acceptance/cli/test_sync_guides.py",
    "envoy.md": "acceptance/envoy/test_guides.py",
    "gateways.md": "acceptance/envoy/test_guides.py",
    "kubernetes.md": "kube/chart.py",
    "kubernetes-sync.md": "acceptance/cli/test_sync_guides.py",
    "nomad.md": "soak/nomad/__main__.py",
    "rollout.md": "simulated/mesh/test_rollout_versions.py",
    "rotation.md": "acceptance/install/test_hosts_and_rotation.py",
    "from-consul.md": "soak/hosts/from_consul.py",
    "snapshot-import.md": "acceptance/recovery/test_migration.py",
    "transparent-proxy.md": "acceptance/mesh/test_transparent_proxy.py",
}
"""The guides whose commands need more than this file's agent, and the tests that read them."""

OWN_AGENT = {
    "docs/guides/acl.md": "guarded",
    "docs/guides/intentions.md": "unshared",
    "docs/reference/http/acl.md": "guarded",
}
"""The fixtures of the pages whose commands read or restrict the whole cluster."""

PROXIES = ("proxy", "node-proxy")
LISTENING_PORTS = {"README.md": ("8080", "9191")}
"""The ports that a page's commands open."""
TIMEOUT = 40.0
"""Seconds to wait for the documented output: the catalog is updated after the agent."""


def titled(page: Path) -> str:
    return page.relative_to(ROOT).as_posix()


def with_requirements(page: Path) -> object:
    """``page`` as a parameter, marked for the third-party programs that its commands run."""
    text = "\n".join(command.text for command in commands(page))
    names = set(re.findall(r"\b(curl|dig|jq|openssl) ", text))
    return pytest.param(page, marks=[getattr(pytest.mark, f"needs_{name}") for name in names])


WITH_COMMANDS = [
    with_requirements(page)
    for page in PAGES
    if any(blocks(page, "console")) and page.parent.name != "tutorials" and page.name != "nomad.md"
]  # those start their own agents, and have their own tests
WITH_PYTHON = [
    page
    for page in PAGES
    if any(blocks(page, "python")) and page.name not in {"raft.md", "python-recipes.md"}
]  # those are run by test_docs_raft.py and acceptance/clients/test_python_servers.py


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    agent = new_agent(
        tmp_path_factory.mktemp("docs"),
        name="handbook",
        arguments=[
            MESH,
            "-hcl=ports { sidecar_min_port = 21800, sidecar_max_port = 21899 }",  # no other test's
            '-hcl=telemetry { prometheus_retention_time = "60s" }',
        ],
    )
    agent.start()
    yield agent
    agent.stop()


@pytest.fixture
def unshared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    agent = new_agent(tmp_path_factory.mktemp("unshared"), name="unshared", arguments=[MESH])
    agent.start()
    yield agent
    agent.stop()


@pytest.fixture
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    """An agent with ACLs; nobody has a token yet."""
    acl = '-hcl=acl { enabled = true default_policy = "deny" }'
    agent = new_agent(tmp_path_factory.mktemp("guarded"), name="guarded", arguments=[acl])
    agent.launch()
    for _ in attempts("a leader", seconds=40.0):
        with suppress(OSError):
            if agent.get("/v1/status/leader"):
                break
    yield agent
    agent.stop()


@pytest.fixture(scope="module")
def path_with_lictor(tmp_path_factory: pytest.TempPathFactory) -> str:
    return path_with_programs(tmp_path_factory.mktemp("bin"))


def with_ports(text: str, agent: Agent) -> str:
    return text.replace("8500", str(agent.ports.http)).replace("8600", str(agent.ports.dns))


def on_free_ports(command: Command, agent: Agent, ports: dict[str, str]) -> Command:
    """``command`` with the agent's ports, and with the replacements in ``ports``."""
    text = re.sub(r"\d+", lambda it: ports.get(it[0]) or with_ports(it[0], agent), command.text)
    output = re.sub(r"\d+", lambda it: ports.get(it[0], it[0]), command.output)
    return replace(command, text=text, output=output)


def with_variables(command: str, directory: Path) -> str:
    """``command`` as a script that keeps its shell variables for the next one in ``directory``."""
    saved = shlex.quote(str(directory / ".variables"))
    return f"set -a; [ -f {saved} ] && . {saved}\n{command}\nexport -p > {saved}"


@pytest.mark.acceptance
@pytest.mark.slow
@pytest.mark.parametrize("page", WITH_COMMANDS, ids=titled)
def test_console_blocks(page, request, path_with_lictor, tmp_path):
    agent = request.getfixturevalue(OWN_AGENT.get(titled(page), "agent"))
    environment = os.environ | {
        "PATH": path_with_lictor,
        "PYTHONSAFEPATH": "1",
        "CONSUL_HTTP_ADDR": agent.address,
    }
    ports = {port: str(free_port()) for port in LISTENING_PORTS.get(titled(page), ())}
    for written in steps(page, tmp_path, lambda text: with_ports(text, agent)):
        if check_without_running(written, page):
            continue
        command = on_free_ports(written, agent, ports)
        if command.text.startswith("lictor run ") and command.text.endswith(" &"):
            script = f"exec {command.text.removesuffix(' &')}"
            process = subprocess.Popen(["bash", "-c", script], env=environment, cwd=tmp_path)
            request.addfinalizer(partial(process.wait, 60))
            request.addfinalizer(process.terminate)
            continue
        deadline = time.monotonic() + TIMEOUT  # noqa: TID251
        outputs = []  # a repeated write may fail only because of the first
        while True:
            done = subprocess.run(
                ["bash", "-c", with_variables(command.text, tmp_path)],
                env=environment,
                cwd=tmp_path,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=60,
                check=False,
            )
            if matches(done.stdout, command.output):
                break
            outputs.append(done.stdout)
            if time.monotonic() > deadline:  # noqa: TID251
                pytest.fail(
                    f"{titled(page)}:{command.line}: $ {command.text}\n"
                    f"first: {outputs[0]}\nlast: {done.stdout}\n"
                    f"wanted: {command.output}\n{agent.log()}"
                )
            time.sleep(0.1)


@cache
def help_of(*command: str) -> str:
    return subprocess.check_output([*lictor_command(), *command, "-h"], text=True, timeout=30)


def check_without_running(command: Command, page: Path) -> bool:
    """Whether ``command`` is of a kind that is only checked; asserts that it is right."""
    where = f"{titled(page)}:{command.line}"
    words = shlex.split(command.text)
    if words[0] == "make":
        makefile = (ROOT / "Makefile").read_text()
        assert re.search(rf"^{re.escape(words[1])}:", makefile, re.MULTILINE), where
        return True
    if words[:2] == ["docker", "compose"]:
        assert (ROOT / "docker-compose.yml").exists(), where
        return True
    for daemon in (["lictor", "agent"], *(["lictor", "connect", it] for it in PROXIES)):
        if words[: len(daemon)] != daemon:
            continue
        for word in words[len(daemon) :]:
            flag = word.split("=")[0]
            if not word.startswith("-"):
                continue  # the value of the flag before it
            assert re.search(rf"{re.escape(flag)}\b", help_of(*daemon[1:])), f"{where}: {flag}"
        return True
    return False


@pytest.mark.acceptance
@pytest.mark.slow
@pytest.mark.parametrize("page", WITH_PYTHON, ids=titled)
def test_python_blocks(page, agent, tmp_path):
    for first, block in blocks(page, "python"):
        done = subprocess.run(
            [sys.executable, "-P", "-c", with_ports(block, agent)],
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert done.returncode == 0, f"{titled(page)}:{first}: {done.stderr}"
        promised = re.findall(r"^ *print\(.*\)  # (.*)$", block, re.MULTILINE)
        assert done.stdout.splitlines() == promised


def test_every_guide_with_commands_is_run():
    run_here = {*WITH_PYTHON, *(each.values[0] for each in WITH_COMMANDS)}
    code = re.compile(r"^```(sh|bash|shell|console|python)$|^\$ ", re.MULTILINE)
    guides = {page for page in ROOT.glob("docs/guides/*.md") if code.search(page.read_text())}
    assert {page.name for page in guides - run_here} == RUN_ELSEWHERE.keys()
    for name, test in RUN_ELSEWHERE.items():
        assert f'guides/{name}"' in (ROOT / "tests" / test).read_text()


def anchors(page: Path) -> set[str]:
    titles = re.findall(r"^#+ (.*)$", FENCE.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in titles}


def test_links_lead_to_existing_pages_and_headings():
    pages = [*PAGES, *ROOT.glob("*.md"), ROOT / "tests/README.md"]
    known = {page: anchors(page) for page in pages}
    broken = []
    for page in known:
        for path, anchor in re.findall(r"\]\(([^):#\s]*)(?:#([^)\s]+))?\)", page.read_text()):
            target = (page.parent / path).resolve() if path else page
            if not target.exists() or (anchor and anchor not in known[target]):
                broken.append(f"{titled(page)}: {path}#{anchor}")
    assert broken == []


def test_every_page_is_in_the_navigation():
    listed = set(re.findall(r"[\w/.-]+\.md", str(yaml.safe_load(MKDOCS.read_text())["nav"])))
    decisions = re.findall(r"\]\((.*)\)", (ROOT / "docs/decisions/index.md").read_text())
    listed.update(f"decisions/{name}" for name in decisions)
    index = (ROOT / "docs/reference/cli.md").read_text()
    listed.update(f"reference/{name}" for name in re.findall(r"\]\((cli/.*?)\)", index))
    pages = {page.relative_to(ROOT / "docs").as_posix() for page in ROOT.glob("docs/**/*.md")}
    assert pages - listed == set(), "add a line to `nav` in mkdocs.yml, or to decisions/index.md"


def shipped_files() -> list[Path]:
    paths = [ROOT / "Dockerfile", ROOT / "Makefile", *ROOT.glob("docker-compose*.yml")]
    paths += [path for folder in SHIPPED_FOLDERS for path in (ROOT / folder).rglob("*")]
    return [
        path
        for path in paths
        if path.is_file() and not path.parent.name.endswith(("__pycache__", ".egg-info"))
    ]


def is_current_address(name: str, anchor: str) -> bool:
    """Whether ``name`` is in ``docs/``. A decision may go by its number."""
    page = ROOT / "docs" / name
    if re.fullmatch(r"decisions/\d+", name):
        page = next(page.parent.glob(f"{page.name}-*.md"), page)
    return page.exists() and (not anchor or anchor in anchors(page))


def test_manual_addresses_in_source_deployment_files_and_alert_rules_exist():
    found = [
        (titled(path), name, anchor)
        for path in shipped_files()
        for name, anchor in MANUAL_ADDRESS.findall(path.read_text("utf-8", errors="replace"))
    ]
    assert len(found) > 10
    assert [each for each in found if not is_current_address(*each[1:])] == []


def test_the_readme_the_changes_and_the_formats_have_this_version():
    assert f"version {__version__}" in (ROOT / "README.md").read_text()
    releases = re.findall(r"^## (\d\S+)", (ROOT / "CHANGES.md").read_text(), re.MULTILINE)
    assert releases[0] == __version__
    formats = (ROOT / "docs/reference/formats.md").read_text()
    rows = re.findall(r"^\| ([\w.]+)[^|]* \| (\d+) \|", formats, re.MULTILINE)
    assert rows[0] in {(__version__, str(FORMAT_VERSION)), ("unreleased", str(FORMAT_VERSION))}
    assert __version__ in dict(rows)


@pytest.mark.slow
@pytest.mark.parametrize("name", GENERATED)
def test_a_generated_page_is_current(name):
    is_current = (ROOT / "docs" / name).read_text(encoding="utf-8") == GENERATED[name]()
    assert is_current, "run: make docs"


def test_the_paths_in_the_architecture_page_exist():
    text = (ROOT / "docs/design/architecture.md").read_text()
    paths = re.findall(r"`((?:cli|connect|dns|raft|registry|src|tests)/[\w/.]+)`", text)
    assert len(paths) > 15
    assert [path for path in paths if not (ROOT / path).exists()] == []


@pytest.mark.parametrize(
    ("page", "folder"), [("docs/design/architecture.md", "registry"), ("tests/README.md", "tests")]
)
def test_a_map_has_every_folder(page, folder):
    names = {path.relative_to(ROOT / folder).parts[0] for path in ROOT.glob(f"{folder}/*/**/*.py")}
    rows = re.findall(r"(?m)^\| `(\w+)/` \|", (ROOT / page).read_text())
    assert names - set(rows) == set()


MISNAMED_METRICS = {
    "lictor_membership_health_score_ratio": ["ratio"],
    "lictor_membership_queued_messages": ["histogram has a unit"],
    "lictor_raft_write_entries": ["histogram has a unit"],
}
"""Names that break a rule. Dashboards depend on them, so they are never renamed."""


def lint(metric: metrics.Metric) -> list[str]:
    """The Prometheus conventions that ``metric`` breaks."""
    base = metric.name.removesuffix("_total")
    words = base.split("_")
    units = [word for word in words if word in {"seconds", "bytes", "ratio"}]
    scaled = {"ms", "us", "ns", "milliseconds", "minutes", "hours", "days", "kb", "mb", "percent"}
    measures = {"seconds": r"(Seconds|Time|Duration)\b", "bytes": r"(Bytes|Size)\b"}
    rules = {
        "name": re.fullmatch(r"lictor(_[a-z]+){2,}", metric.name)
        and words[1] in metrics.COMPONENTS,
        "_total on counters only": metric.name.endswith("_total") == (metric.kind == "counter"),
        "reserved suffix": words[-1] not in {"count", "sum", "bucket", "created"},
        "base unit, last": scaled.isdisjoint(words) and units in ([], words[-1:]),
        "histogram has a unit": metric.kind != "histogram" or units,
        "unit of the help": metric.kind == "counter"
        or all(units == [unit] for unit, word in measures.items() if re.match(word, metric.help)),
        "ratio": "ratio" not in units or "0 to 1" in metric.help,
        "labels": all(re.fullmatch(r"(?!le$|job$|instance$)[a-z_]+", one) for one in metric.labels),
        "help": re.fullmatch(r"[A-Z0-9][^|\n]{8,150}\.", metric.help),
    }
    return [rule for rule, holds in rules.items() if not holds]


def test_metrics_follow_the_conventions_for_name_unit_and_help():
    declared = metrics.declared()
    assert len({metric.name for metric in declared}) == len(declared)
    assert {metric.name: lint(metric) for metric in declared if lint(metric)} == MISNAMED_METRICS


def test_every_metric_name_in_the_source_and_the_pages_is_declared():
    nodes = (node for module in metrics.agent_modules() for node in ast.walk(module))
    named = {node.value for node in nodes if metrics.is_metric_name(node)}
    for page in PAGES:
        named.update(re.findall(r"`(lictor_[a-z]+_\w+)", page.read_text()))
    known = {metric.name.removesuffix("_total") for metric in metrics.declared()}
    assert {name.removesuffix("_total") for name in named} == known


@pytest.mark.acceptance
@pytest.mark.slow
def test_an_agent_exports_its_metrics_as_documented(agent):
    url = f"http://127.0.0.1:{agent.ports.http}/v1/agent/metrics?format=prometheus"
    with urllib.request.urlopen(url, timeout=10) as response:
        families = list(text_string_to_metric_families(response.read().decode()))
    declared = {metric.name.removesuffix("_total"): metric for metric in metrics.declared()}
    ours = [each for each in families if re.fullmatch(r"lictor_\w+(?<!_created)", each.name)]
    assert len(ours) > 30
    for family in ours:
        metric = declared[family.name]
        assert (family.type, family.documentation) == (metric.kind, metric.help)
        assert all(set(each.labels) - {"le"} == set(metric.labels) for each in family.samples)


@pytest.mark.parametrize(
    ("actual", "expected", "same"),
    [
        ("one\ntwo\n", "one\ntwo", True),
        ("one two three", "one ... three", True),
        ("one", "two", False),
        ("one\nmore", "one", False),
        ("a.b", "a+b", False),
        ("", "", True),
    ],
)
def test_an_ellipsis_matches_any_output(actual, expected, same):
    assert matches(actual, expected) is same


def container_commands() -> list[list[str]]:
    services = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"]
    commands = (each["command"] for each in services.values() if "entrypoint" not in each)
    return [part.split("\n") for it in commands for part in "\n".join(it).split("\n--\nlictor\n")]


@pytest.mark.acceptance
def test_containers_run_commands_with_flags_they_have():
    expected: dict[tuple[str, ...], set[str]] = {}
    for words in container_commands():
        command = tuple(takewhile(lambda word: not word.startswith("-"), words))
        flags = expected.setdefault(command, set())
        flags.update(word.split("=")[0] for word in words if word.startswith("-"))
    assert "-data-dir" in expected["agent",]
    for command, flags in expected.items():
        shown = help_of(*command)
        assert [flag for flag in flags if not re.search(rf"{flag}\b", shown)] == []


@pytest.mark.acceptance
@pytest.mark.needs_compose
@pytest.mark.parametrize(
    "file",
    [
        "docker-compose.yml",
        "docker-compose.secure.yml",
        "examples/compose/compose.yml",
        "examples/docker/compose.yml",
    ],
)
def test_the_compose_file_is_valid(file):
    command = [*programs.compose(), "--file", file, "--profile", "*", "config", "--quiet"]
    subprocess.run(command, cwd=ROOT, check=True, timeout=60)


def test_every_security_promise_has_a_test():
    page = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", (ROOT / "docs/design/security.md").read_text())
    promises = re.findall(
        r"^\| (?!promise )([^|]+) \|", page[page.index("| promise") :], re.MULTILINE
    )
    tests = tomllib.loads((ROOT / "tests/security_promises.toml").read_text())
    assert [each for each in promises if not each.startswith(tuple(tests))] == []
    assert len(tests) == len(promises)
    for file, name in (test.split("::") for named in tests.values() for test in named):
        assert f"def {name}(" in (ROOT / "tests" / file).read_text()


def test_the_reference_has_every_code_of_the_doctor():
    page = (ROOT / "docs/reference/doctor.md").read_text()
    listed = re.findall(r"(?m)^\| `([a-z0-9-]+)` \|", page)
    assert sorted(listed) == sorted([*FAULTS, "agent-unreachable"])
