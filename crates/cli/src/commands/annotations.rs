//! The options and the output for the annotations of topics and queues.

use crate::output::terminal::escape_line;
use clap::Args;
use quorate_amqp::topology::label_annotations;
use std::collections::BTreeMap;

#[derive(Args, Debug, Default, PartialEq)]
pub(crate) struct AnnotationArgs {
    /// Store a note for people and tools; may be repeated.
    ///
    /// `KEY=` without a value removes the annotation.
    #[arg(long = "annotation", value_name = "KEY=VALUE", value_parser = parse_annotation)]
    annotations: Vec<Annotation>,
}

#[derive(Clone, Debug, PartialEq)]
struct Annotation {
    key: String,
    /// `None` removes the annotation.
    value: Option<String>,
}

impl AnnotationArgs {
    /// Calls the setter `set` for each annotation that was given.
    pub(super) fn apply<S>(
        &self,
        settings: &mut S,
        set: for<'a> fn(&'a mut S, &str, Option<&str>) -> &'a mut S,
    ) {
        for Annotation { key, value } in &self.annotations {
            set(settings, key, value.as_deref());
        }
    }
}

/// Formats the annotations as lines, each with a label.
pub(super) fn format_annotations(
    annotations: &BTreeMap<String, String>,
) -> impl Iterator<Item = (String, String)> {
    label_annotations(annotations).into_iter().map(|(label, text)| (label.to_lowercase(), escape_line(&text)))
}

/// The names of policies as a cell of a table.
pub(super) fn policies_cell(names: &[String]) -> String {
    if names.is_empty() { "-".to_owned() } else { escape_line(&names.join(",")) }
}

fn parse_annotation(text: &str) -> Result<Annotation, &'static str> {
    match text.split_once('=') {
        None | Some(("", _)) => Err("write KEY=VALUE, or KEY= to remove the annotation"),
        Some((key, value)) => {
            Ok(Annotation { key: key.to_owned(), value: (!value.is_empty()).then(|| value.to_owned()) })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_may_contain_equal_signs_and_an_empty_one_removes_the_key() {
        let value = |text| parse_annotation(text).map(|annotation| annotation.value);

        assert_eq!(value("url=/?a=b"), Ok(Some("/?a=b".to_owned())));
        assert_eq!(value("url="), Ok(None));
        assert!(value("url").is_err() && value("=x").is_err());
    }
}
