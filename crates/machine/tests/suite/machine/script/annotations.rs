//! Parses and prints the annotations in scenarios.

use quorate_machine::{AnnotationChange, Annotations};

/// Parses the options `@KEY=VALUE`, which sets an annotation, and `@KEY`, which removes it.
pub(super) fn parse_changes(options: &[&str]) -> Vec<AnnotationChange> {
    let change = |text: &str| match text.split_once('=') {
        Some((key, value)) => AnnotationChange { key: key.to_owned(), value: Some(value.to_owned()) },
        None => AnnotationChange { key: text.to_owned(), value: None },
    };
    options.iter().filter_map(|option| option.strip_prefix('@')).map(change).collect()
}

/// Parses the options `@KEY=VALUE`.
pub(super) fn parse(options: &[&str]) -> Annotations {
    parse_changes(options).into_iter().map(|change| (change.key, change.value.unwrap())).collect()
}

/// One line for each annotation.
pub(super) fn lines(annotations: Option<&Annotations>) -> impl Iterator<Item = String> {
    annotations.unwrap().iter().map(|(key, value)| format!("  @{key}={value}"))
}
