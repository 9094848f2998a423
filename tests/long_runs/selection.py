"""Finds the tests that depend on certain names, from the source: collecting all would be slow."""

import ast
import re

TABLES = {"support.soak.ALL_CASES", "support.soak.sample"}
"""What a test uses if CI runs only some of its cases."""
RANDOM = {
    "hypothesis.given",
    "hypothesis.stateful.RuleBasedStateMachine",
    "support.simulated_cluster.FEW",
    "support.simulated_cluster.simulate",
    "support.simulated_cluster.simulated",
    "support.soak.SEED",
    "support.soak.SOAK",
}
"""What a test uses if a soak gives it other inputs or more rounds."""


def names_in(node):
    """The variables and parameters that occur in ``node``. A parameter can be a fixture."""
    found = [each for each in ast.walk(node) if isinstance(each, ast.Name | ast.arg)]
    return {each.id if isinstance(each, ast.Name) else each.arg for each in found}


def dependencies(source):
    """For each top-level name, the names that its definition uses."""
    uses = {}
    for node in ast.parse(source).body:
        match node:
            case ast.ImportFrom():
                uses |= {it.asname or it.name: {f"{node.module}.{it.name}"} for it in node.names}
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                uses[node.name] = names_in(node)
            case ast.Assign(targets=[target]) | ast.AnnAssign(target=target):
                for name in names_in(target):
                    uses[name] = uses.get(name, set()) | names_in(node)
    return uses


def tests_using(uses, origins):
    reached = set(origins)
    while more := {name for name in uses.keys() - reached if uses[name] & reached}:
        reached |= more
    return {name for name in reached if name.startswith(("test_", "Test"))}


def classify(source):
    """The names of a file's table tests, and of its random tests. A table of seeds is random."""
    if not re.search(r"support\.(soak|simulated_cluster)|hypothesis", source):
        return [], []
    uses = dependencies(source)
    tables = tests_using(uses, TABLES)
    seeded = {name for name in tables if "seed" in uses[name]}
    return sorted(tables - seeded), sorted(tests_using(uses, RANDOM) | seeded)


def table_tests(folder):
    paths = sorted(folder.rglob("test_*.py"))
    return [f"{path}::{name}" for path in paths for name in classify(path.read_text())[0]]


def random_tests(folder, rng):
    """The random tests of one file, which ``rng`` picks."""
    paths = sorted(folder.rglob("test_*.py"))
    rng.shuffle(paths)
    for path in paths:
        if names := classify(path.read_text())[1]:
            return [f"{path}::{name}" for name in names]
    raise LookupError(f"{folder} has no random test")
