//! Generates the tables of `docs/reference/metrics.md` from a page of metrics, and checks that they are up to date.

use super::tests::page_with_every_metric;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The line that ends the introduction.
const MARKER: &str =
    "<!-- Generated below this line: QUORATE_BLESS=1 cargo test --workspace --lib generated_docs -->\n";

#[derive(Default)]
struct Metric<'a> {
    kind: &'a str,
    labels: BTreeSet<&'a str>,
    help: &'a str,
}

/// Returns the metrics of an OpenMetrics page by their names. The name of a counter lacks `_total`.
fn parse(page: &str) -> BTreeMap<&str, Metric<'_>> {
    let mut metrics = BTreeMap::new();

    for section in page.split("# HELP ").skip(1) {
        let mut lines = section.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let (_, kind) = lines.next().unwrap().rsplit_once(' ').unwrap();

        let labels = lines
            .filter_map(|sample| sample.split_once('{')?.1.rsplit_once('}'))
            .flat_map(|(labels, _)| labels.split(','))
            .filter_map(|label| Some(label.split_once('=')?.0))
            .filter(|label| *label != "le");
        metrics.insert(name, Metric { kind, labels: labels.collect(), help });
    }
    metrics
}

fn table(heading: &str, prefix: &str, metrics: &BTreeMap<&str, Metric<'_>>) -> String {
    let mut text = format!("\n## {heading}\n\n| Name | Type | Labels | Meaning |\n|---|---|---|---|\n");

    for (name, Metric { kind, labels, help }) in metrics.iter().filter(|(name, _)| name.starts_with(prefix)) {
        let suffix = if *kind == "counter" { "_total" } else { "" };
        let labels = Vec::from_iter(labels.iter().map(|label| format!("`{label}`"))).join(", ");

        text += &format!("| `{name}{suffix}` | {kind} | {labels} | {help} |\n");
    }
    text
}

#[test]
fn list_of_metrics_is_up_to_date() {
    let page = page_with_every_metric();
    let metrics = parse(&page);
    let generated =
        table("Quorate's series", "quorate_", &metrics) + &table("RabbitMQ's series", "rabbitmq_", &metrics);

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/metrics.md");
    let text = std::fs::read_to_string(&path).unwrap();
    let (introduction, current) = text.split_once(MARKER).expect("the page contains the marker");

    if std::env::var_os("QUORATE_BLESS").is_some() {
        std::fs::write(&path, format!("{introduction}{MARKER}{generated}")).unwrap();
    } else {
        assert!(current == generated, "metrics.md is out of date: run this test with QUORATE_BLESS=1");
    }
}
