"""Checks the alerts and the dashboard: queries are valid and use documented metrics, and each alert fires and is documented."""

import json
import pathlib
import re
import subprocess

import promql_parser
import pytest
import yaml

from support.environment import ROOT

from . import render

RULES = render.CHART / "files" / "alerts.yaml"
DASHBOARD = render.CHART / "files" / "dashboard.json"
# Metrics that Prometheus itself adds for every target.
PROMETHEUS_METRICS = {"up"}


def rules():
    return [rule for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]]


def panels():
    return [p for p in json.loads(DASHBOARD.read_text())["panels"] if p["type"] != "row"]


def expressions():
    """Returns every PromQL expression, paired with the name of its alert or panel."""
    found = [(rule["alert"], rule["expr"]) for rule in rules()]
    for panel in panels():
        found += [(panel["title"], t["expr"].replace("$__rate_interval", "5m")) for t in panel["targets"]]
    return found


def metrics_of(expression):
    """Returns the metric names in an expression. Raises ValueError if the expression is not valid PromQL."""
    parsed = promql_parser.parse(expression)
    return set(re.findall(r"\b(?:quorate_\w+|up)\b", parsed.prettify()))


def documented():
    """Returns the series names that docs/reference/metrics.md documents, with each histogram expanded to its three series."""
    found = set()
    for line in (ROOT / "docs" / "reference" / "metrics.md").read_text().splitlines():
        row = re.match(r"\| `(quorate_\w+)` \| (\w+) \|", line)
        if row:
            parts = ["_bucket", "_sum", "_count"] if row[2] == "histogram" else [""]
            found |= {row[1] + part for part in parts}
    return found


def test_queries_use_only_documented_metrics(subtests):
    known = documented() | PROMETHEUS_METRICS
    for source, expression in expressions():
        with subtests.test(source):
            used = metrics_of(expression)
            assert used, "the expression uses no metric"
            assert used - known == set()


def test_queries_use_only_documented_labels(subtests):
    text = (ROOT / "docs" / "reference" / "metrics.md").read_text()
    known = set(re.findall(r"`(\w+)`", " ".join(line for line in text.splitlines() if line[:3] == "| `")))
    target = {"namespace", "job", "instance", "le"}
    for source, expression in expressions():
        named = re.findall(r"\b(?:by|on) \(([^)]*)\)", expression)
        matched = re.findall(r"(\w+)\s*(?:=~|!=|!~|=)\s*\"", expression)
        labels = {label.strip() for group in named for label in group.split(",")} | set(matched)
        with subtests.test(source):
            assert labels - known - target == set()


def test_documented_alerts_match_the_rules():
    text = (ROOT / "docs" / "operations" / "alerts.md").read_text()
    explained = re.findall(r"^### (\w+)\n\n(\w+)\.", text, re.MULTILINE)
    alerts = [(rule["alert"], rule["labels"]["severity"]) for rule in rules()]
    assert sorted(explained) == sorted(alerts), "docs/operations/alerts.md: name and severity"
    referred = set(re.findall(r"\*(Quorate\w+)\*", text))
    assert referred - {name for name, _ in alerts} == set()


def test_alerts_use_only_documented_reason_codes():
    reasons = (ROOT / "docs" / "reference" / "errors.md").read_text()
    named = {r for rule in rules() for m in re.findall(r'reason=~"([^"]*)"', rule["expr"]) for r in m.split("|")}
    missing = {r for r in named if f"`{r}`" not in reasons}
    assert missing == set()


def test_every_alert_has_a_promtool_test():
    fired = set(re.findall(r'alertname="(\w+)"}', pathlib.Path(__file__).with_name("alerts_test.yaml").read_text()))
    assert fired == {rule["alert"] for rule in rules()}


@pytest.mark.needs("promtool")
def test_alerts_fire_in_promtool():
    here = pathlib.Path(__file__).parent
    tested = subprocess.run(["promtool", "test", "rules", "alerts_test.yaml"], cwd=here, capture_output=True, text=True)
    assert tested.returncode == 0, tested.stdout + tested.stderr


def test_panels_have_unique_ids_and_positions():
    ids = [p["id"] for p in panels()]
    assert len(ids) == len(set(ids))
    positions = [(p["gridPos"]["x"], p["gridPos"]["y"]) for p in panels()]
    assert len(positions) == len(set(positions)), "two panels have the same position"


def test_invalid_promql_is_rejected():
    with pytest.raises(ValueError):
        metrics_of("rate(quorate_ready)) > 1")
    assert metrics_of("sum(rate(quorate_x_total[5m])) > 0") == {"quorate_x_total"}
