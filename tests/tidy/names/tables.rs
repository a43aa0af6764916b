//! Extracts settings and metrics from the generated tables of the documentation.

use super::name::Name;
use super::{read, words};
use crate::workspace::Workspace;
use anyhow::{Context, Result};
use std::collections::BTreeMap;

/// The start of the line that ends the introduction of a page. No test compares the introduction with the code.
const MARKER: &str = "<!-- Generated below this line";

/// `/metrics/detailed` repeats RabbitMQ's series of each queue with this prefix. The table does not list them again.
const DETAILED_PREFIX: &str = "rabbitmq_detailed";

/// A row of a table.
struct Row<'a> {
    /// The heading of the table's section.
    section: &'a str,
    /// The cells by the headers of their columns.
    cells: BTreeMap<&'a str, &'a str>,
}

impl<'a> Row<'a> {
    fn cell(&self, column: &str) -> Result<&'a str> {
        self.cells.get(column).copied().with_context(|| format!("the table has no column {column:?}"))
    }

    /// Returns the first word in backquotes in a cell.
    fn name(&self, column: &str) -> Result<&'a str> {
        quoted(self.cell(column)?).next().with_context(|| format!("the column {column:?} has no name"))
    }
}

pub fn node_settings(workspace: &Workspace) -> Result<Vec<Name>> {
    let page = generated_part(workspace, "docs/operations/configuration.md")?;
    let mut names = Vec::new();

    for row in rows(&page) {
        let table = quoted(row.section).next().map(|table| format!("{}.", table.trim_matches(['[', ']'])));
        names.push(Name::new("node setting", table.unwrap_or_default() + row.name("Setting")?));

        // Only this page has the options that `--help` hides.
        let forms: Vec<&str> = quoted(row.cell("Flag and environment variable")?).collect();
        names.extend(forms.first().map(|flag| Name::new("option", format!("quorate serve {flag}"))));
        names.push(Name::new("option variable", format!("quorate serve {}", forms.join(" "))));
    }
    Ok(names)
}

pub fn object_settings(workspace: &Workspace) -> Result<Vec<Name>> {
    let page = generated_part(workspace, "docs/reference/settings.md")?;
    let mut names = Vec::new();

    for row in rows(&page) {
        let family = row.section.trim_end_matches('s').to_lowercase();
        let key = row.name("Key")?;
        names.push(Name::new(format!("{family} setting"), key));

        // The other cells say "only in policies", or name a field of AMQP's methods.
        if row.cell("In AMQP")?.starts_with('`') {
            names.push(Name::new(format!("{family} argument"), row.name("In AMQP")?));
        }
        if row.cell("With a policy")? != "-" {
            names.push(Name::new("policy key", key));
        }

        // A placeholder such as DURATION is in capitals.
        let values = row.cell("Value")?.split(", ").filter(|value| value.starts_with(char::is_lowercase));
        names.extend(
            values.map(|value| Name::new(format!("{family} setting value"), format!("{key} {value}"))),
        );
    }

    // A key without an effect has the same kind as the others, because it may get an effect later.
    let ignored_keys = page.lines().filter(|line| line.starts_with("- ")).flat_map(quoted);
    names.extend(ignored_keys.map(|key| Name::new("policy key", key)));
    Ok(names)
}

pub fn metrics(workspace: &Workspace) -> Result<Vec<Name>> {
    let page = generated_part(workspace, "docs/reference/metrics.md")?;
    let has_detailed_page = words::in_crates(workspace, &["broker"]).contains(DETAILED_PREFIX);
    let mut names = Vec::new();

    for row in rows(&page) {
        let labels: Vec<&str> = quoted(row.cell("Labels")?).collect();
        let name = row.name("Name")?;
        let detailed = name
            .strip_prefix("rabbitmq")
            .filter(|_| has_detailed_page && labels.contains(&"queue"))
            .map(|rest| format!("{DETAILED_PREFIX}{rest}"));

        for metric in [Some(name), detailed.as_deref()].into_iter().flatten() {
            names.push(Name::new("metric", format!("{metric} ({})", row.cell("Type")?)));
            names.extend(labels.iter().map(|label| Name::new("metric label", format!("{metric} {label}"))));
        }
    }
    Ok(names)
}

fn generated_part(workspace: &Workspace, path: &str) -> Result<String> {
    let page = read(workspace, path)?;
    let (_, generated) = page.split_once(MARKER).with_context(|| format!("{path} has no generated part"))?;

    Ok(generated.to_owned())
}

/// Returns the rows of a page that has at most one table in each section.
fn rows(page: &str) -> Vec<Row<'_>> {
    let mut rows = Vec::new();

    for text in page.split("\n## ") {
        let section = text.lines().next().unwrap_or_default();
        let mut lines = text.lines().filter(|line| line.starts_with("| "));
        let Some(header) = lines.next() else { continue };

        rows.extend(lines.map(|line| Row { section, cells: cells(header).zip(cells(line)).collect() }));
    }
    rows
}

fn cells(line: &str) -> impl Iterator<Item = &str> {
    line.trim_matches('|').split('|').map(str::trim)
}

fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}
