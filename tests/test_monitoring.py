"""The Grafana dashboard and the alert rules use only metrics and labels that exist."""

from __future__ import annotations

import json
import re

import pytest
import yaml
from docgen.metrics import declared
from support.markdown import ROOT

FOLDER = ROOT / "docs" / "monitoring"
SELECTOR = re.compile(r"(lictor_\w+)(?:\{([^}]*)\})?")
ADDED_BY_PROMETHEUS = {"job", "instance"}


def expressions():
    for group in yaml.safe_load((FOLDER / "alerts.yml").read_text())["groups"]:
        for rule in group["rules"]:
            yield pytest.param(rule["expr"], rule["annotations"]["summary"], id=rule["alert"])
    for panel in json.loads((FOLDER / "grafana.json").read_text())["panels"]:
        for target in panel.get("targets", ()):
            yield pytest.param(target["expr"], target["legendFormat"], id=panel["title"])


@pytest.fixture(scope="module")
def labels():
    """The labels of every series name."""
    found = {}
    for metric in declared():
        if metric.kind == "histogram":
            found[f"{metric.name}_bucket"] = {*metric.labels, "le", *ADDED_BY_PROMETHEUS}
        else:
            found[metric.name] = {*metric.labels, *ADDED_BY_PROMETHEUS}
    return found


@pytest.mark.parametrize(("expression", "template"), list(expressions()))
def test_metrics_and_labels_exist(labels, expression, template):
    selectors = SELECTOR.findall(expression)
    assert selectors
    for name, matchers in selectors:
        assert set(re.findall(r"(\w+)[=!]", matchers)) <= labels[name]
    grouped = ",".join(re.findall(r"\b(?:by|on) \(([^)]*)\)", expression))
    shown = re.findall(r"\{\{ ?(?:\$labels\.)?(\w+)", template)
    assert {*re.findall(r"\w+", grouped), *shown} <= labels[selectors[0][0]]
