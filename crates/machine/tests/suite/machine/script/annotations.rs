//! Parses and prints the annotations in scenarios.

use quorate_topology::{Declaration, Settings};
/// Adds the options `@KEY=VALUE`, which sets an annotation, and `@KEY`, which removes it.
pub(super) fn parse(settings: Settings, options: &[&str]) -> Settings {
    options.iter().filter_map(|option| option.strip_prefix('@')).fold(settings, |settings, text| {
        match text.split_once('=') {
            Some((key, value)) => settings.annotation(key, Some(value)),
            None => settings.annotation(text, None),
        }
    })
}

/// One line for each annotation.
pub(super) fn lines(declaration: Option<&Declaration>) -> impl Iterator<Item = String> {
    declaration.unwrap().current.annotations().map(|(key, value)| format!("  @{key}={value}"))
}
