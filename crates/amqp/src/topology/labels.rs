//! Describes the annotations of an exchange or a queue for people.

use super::argument_reader::ArgumentReader;
use super::arguments::{ARGUMENTS_KEY, DURABLE_KEY};
use super::exchange::TYPE_KEY;
use super::policy_effect::POLICY_KEY;
use super::queue_arguments::has_ineffective_strategy;
use super::{Arguments, EffectivePolicy, Resource};
use crate::codec::TableBuilder;
use quorate_machine::Annotations;
use serde_json::{Map, Value as Json};
use std::collections::BTreeMap;

/// Returns pairs of a label and a text, such as `("Type", "direct")`. Annotations that are not part of a declaration or a
/// policy have the label `Annotation`. The texts come from clients and are not escaped.
pub fn label_annotations(annotations: &BTreeMap<String, String>) -> Vec<(&'static str, String)> {
    let stored: Annotations = annotations.clone().into_iter().collect();
    let mut lines = Vec::new();

    for (key, value) in annotations {
        match key.as_str() {
            TYPE_KEY => lines.insert(0, ("Type", value.clone())),
            DURABLE_KEY => lines.push(("Durable", value.clone())),
            ARGUMENTS_KEY => {
                lines.extend(
                    format_pairs(Arguments::from_annotations(&stored).0).map(|pair| ("Argument", pair)),
                );
            }
            POLICY_KEY => {
                lines.extend(EffectivePolicy::stored(&stored).map(|policy| ("Policy", format_policy(policy))))
            }
            _ => lines.push(("Annotation", format!("{key}={value}"))),
        }
    }

    let arguments = TableBuilder::from_json(&Arguments::in_effect(&stored).0);
    if has_ineffective_strategy(ArgumentReader {
        table: arguments.table(),
        resource: Resource::queue("", ""),
    }) {
        lines.push((
            "No effect",
            "at-least-once needs a dead-letter exchange and the overflow reject-publish".to_owned(),
        ));
    }
    lines
}

fn format_policy(effective: EffectivePolicy) -> String {
    let names: Vec<_> = effective.policy.into_iter().chain(effective.operator_policy).collect();
    let pairs: Vec<_> = format_pairs(effective.definition).collect();

    format!("{}: {}", names.join(" and "), pairs.join(", "))
}

fn format_pairs(pairs: Map<String, Json>) -> impl Iterator<Item = String> {
    pairs.into_iter().map(|(name, value)| format!("{name}={value}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_comes_first_and_each_argument_has_a_line() {
        let annotations = [(ARGUMENTS_KEY, r#"{"a":1,"b":"x"}"#), (TYPE_KEY, "direct"), ("owner", "shop")];
        let annotations = annotations.map(|(key, value)| (key.to_owned(), value.to_owned())).into();

        let lines: Vec<_> =
            label_annotations(&annotations).iter().map(|(label, text)| format!("{label} {text}")).collect();

        assert_eq!(lines, ["Type direct", "Argument a=1", r#"Argument b="x""#, "Annotation owner=shop"]);
    }
}
