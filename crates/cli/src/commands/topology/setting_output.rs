//! Prints the settings of a topic or a queue.

use crate::output::Output;
use crate::output::terminal::escape_line;
use quorate_topology::{Declaration, Family, SettingValue, Settings, Source};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// Lists the policies and annotations, and the settings with the names and values that `configure` accepts.
pub(super) fn settings_text(declaration: &Declaration, family: Family, policies: &[String]) -> String {
    let shown = declaration.shown(family);
    let width = shown.iter().map(|one| one.setting.key.len()).max().unwrap_or_default();

    let mut lines = Vec::from_iter(policies.iter().map(|name| format!("policy {name}")));
    for (name, text) in declaration.current.annotations() {
        lines.push(format!("annotation {name}={text} ({})", declaration.remark_on_annotation(family, name)));
    }
    lines.push("settings".to_owned());
    lines.extend(shown.iter().map(|one| format!("  {:<width$}  {one}", one.setting.key)));

    Vec::from_iter(lines.iter().map(|line| escape_line(line))).join("\n")
}

/// A message about a topic or queue, with the settings that follow from its type, declaration and policies.
#[derive(Serialize)]
pub(super) struct WithSettings<M> {
    #[serde(flatten)]
    message: M,
    r#type: String,
    settings: BTreeMap<&'static str, Value>,
    /// The keys of the settings without an effect.
    no_effect: Vec<&'static str>,
    annotations: BTreeMap<String, String>,
}

impl<M> WithSettings<M> {
    pub(super) fn new(message: M, declaration: &Declaration, family: Family) -> Self {
        let shown = declaration.shown(family);
        let annotations = declaration.current.annotations();

        Self {
            message,
            r#type: declaration.type_name(family).to_owned(),
            settings: shown.iter().map(|one| (one.setting.key, one.value.to_json())).collect(),
            no_effect: shown.iter().filter(|one| one.has_no_effect).map(|one| one.setting.key).collect(),
            annotations: annotations.map(|(name, text)| (name.to_owned(), text.to_owned())).collect(),
        }
    }
}

/// Points out the settings that were just given, but that have no effect or are overridden.
pub(super) fn note_ineffective(given: &Settings, declaration: &Declaration, family: Family, output: Output) {
    for shown in declaration.shown(family) {
        let Some(value) = given.get(shown.setting) else { continue };
        // An existing object can have been changed since it was created with this value.
        let differs = *value != SettingValue::Unset && *value != shown.value;

        if differs || shown.has_no_effect || shown.source == Source::Policy {
            output.note(escape_line(&format!("{} is {shown}", shown.setting.key)));
        }
    }
    for (name, _) in
        given.annotations().filter(|(name, _)| name.starts_with("x-") || family.setting(name).is_some())
    {
        output.note(escape_line(&format!("{name} is stored as an annotation, and has no effect")));
    }
}

/// The names of policies as a cell of a table.
pub(super) fn policies_cell(names: &[String]) -> String {
    if names.is_empty() { "-".to_owned() } else { escape_line(&names.join(",")) }
}
