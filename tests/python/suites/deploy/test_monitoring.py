"""Checks the alerts and the dashboard: queries are valid and use documented metrics, and each alert fires and is documented."""

import json
import pathlib
import re
import shutil
import subprocess
import unittest

import promql_parser
import render
import yaml

ROOT = render.DEPLOY.parent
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


class Monitoring(unittest.TestCase):
    def test_queries_use_only_documented_metrics(self):
        known = documented() | PROMETHEUS_METRICS
        for source, expression in expressions():
            with self.subTest(source):
                used = metrics_of(expression)
                self.assertTrue(used, "the expression uses no metric")
                self.assertEqual(used - known, set())

    def test_queries_use_only_documented_labels(self):
        text = (ROOT / "docs" / "reference" / "metrics.md").read_text()
        known = set(re.findall(r"`(\w+)`", " ".join(line for line in text.splitlines() if line[:3] == "| `")))
        target = {"namespace", "exported_namespace", "job", "instance", "le"}
        for source, expression in expressions():
            named = re.findall(r"\b(?:by|on) \(([^)]*)\)", expression)
            matched = re.findall(r"(\w+)\s*(?:=~|!=|!~|=)\s*\"", expression)
            labels = {label.strip() for group in named for label in group.split(",")} | set(matched)
            with self.subTest(source):
                self.assertEqual(labels - known - target, set())

    def test_documented_alerts_match_the_rules(self):
        text = (ROOT / "docs" / "operations" / "alerts.md").read_text()
        explained = re.findall(r"^### (\w+)\n\n(\w+)\.", text, re.MULTILINE)
        alerts = [(rule["alert"], rule["labels"]["severity"]) for rule in rules()]
        self.assertEqual(sorted(explained), sorted(alerts), "docs/operations/alerts.md: name and severity")
        referred = set(re.findall(r"\*(Quorate\w+)\*", text))
        self.assertEqual(referred - {name for name, _ in alerts}, set())

    def test_alerts_use_only_documented_reason_codes(self):
        reasons = (ROOT / "docs" / "reference" / "errors.md").read_text()
        named = {r for rule in rules() for m in re.findall(r'reason=~"([^"]*)"', rule["expr"]) for r in m.split("|")}
        missing = {r for r in named if f"`{r}`" not in reasons}
        self.assertEqual(missing, set())

    def test_every_alert_has_a_promtool_test(self):
        fired = set(re.findall(r'alertname="(\w+)"}', pathlib.Path(__file__).with_name("alerts_test.yaml").read_text()))
        self.assertEqual(fired, {rule["alert"] for rule in rules()})

    def test_alerts_fire_in_promtool(self):
        if not shutil.which("promtool"):
            self.skipTest("promtool (Debian: prometheus) is not installed: alerts were parsed, not evaluated")
        here = pathlib.Path(__file__).parent
        tested = subprocess.run(
            ["promtool", "test", "rules", "alerts_test.yaml"], cwd=here, capture_output=True, text=True
        )
        self.assertEqual(tested.returncode, 0, tested.stdout + tested.stderr)

    def test_panels_have_unique_ids_and_positions(self):
        ids = [p["id"] for p in panels()]
        self.assertEqual(len(ids), len(set(ids)))
        positions = [(p["gridPos"]["x"], p["gridPos"]["y"]) for p in panels()]
        self.assertEqual(len(positions), len(set(positions)), "two panels have the same position")

    def test_invalid_promql_is_rejected(self):
        with self.assertRaises(ValueError):
            metrics_of("rate(quorate_ready)) > 1")
        self.assertEqual(metrics_of("sum(rate(quorate_x_total[5m])) > 0"), {"quorate_x_total"})


if __name__ == "__main__":
    unittest.main()
