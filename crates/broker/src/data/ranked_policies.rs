//! Finds the policy for a name.
//!
//! A virtual host can have a policy for each of 10,000 queues. Such patterns begin with a fixed text, which rules out most names
//! without compiling the expression.

use std::cmp::Reverse;
use std::sync::Arc;

use quorate_amqp::topology::ObjectType;
use quorate_machine::{NamespaceConfig, Policy, PolicyKind};
use quorate_types::NamePattern;

use crate::auth::NameMatcher;

/// The policies of one kind, by descending priority and then by name.
#[derive(Default)]
pub(super) struct RankedPolicies(Vec<(Arc<Policy>, Pattern)>);

struct Pattern {
    /// Every matching name begins with this text.
    prefix: String,
    rest: Rest,
}

enum Rest {
    Anything,
    Nothing,
    /// The whole expression decides.
    Regex(Box<NameMatcher>),
}

impl RankedPolicies {
    pub(super) fn new(config: &NamespaceConfig, kind: PolicyKind) -> Self {
        let mut policies = config.policies(kind);
        policies.sort_by_key(|policy| Reverse(policy.priority));

        Self(policies.into_iter().map(|policy| (Arc::clone(policy), Pattern::new(&policy.pattern))).collect())
    }

    pub(super) fn find(&self, name: &str, object: ObjectType) -> Option<&Policy> {
        self.0
            .iter()
            .find(|(policy, pattern)| pattern.matches(name) && object.is_selected_by(policy))
            .map(|(policy, _)| &**policy)
    }
}

impl Pattern {
    fn new(text: &str) -> Self {
        let mut prefix = String::new();
        let anchored = text.strip_prefix('^').filter(|_| !text.contains('|'));

        let mut remaining = anchored.unwrap_or(text);
        while let Some((literal, after)) = anchored.and_then(|_| split_literal(remaining)) {
            prefix.push(literal);
            remaining = after;
        }

        let rest = match remaining {
            "" | ".*" => Rest::Anything,
            "$" if anchored.is_some() => Rest::Nothing,
            _ => {
                // A quantifier may follow the last character.
                prefix.pop();
                Rest::Regex(Box::new(NameMatcher::new(NamePattern::Regex(text.to_owned()))))
            }
        };
        Self { prefix, rest }
    }

    fn matches(&self, name: &str) -> bool {
        name.starts_with(&self.prefix)
            && match &self.rest {
                Rest::Anything => true,
                Rest::Nothing => name.len() == self.prefix.len(),
                Rest::Regex(regex) => regex.matches(name),
            }
    }
}

/// Splits off the first element of an expression, if it matches only one character.
fn split_literal(text: &str) -> Option<(char, &str)> {
    if let Some(after) = text.strip_prefix(r"\.") {
        return Some(('.', after));
    }

    let first =
        text.chars().next().filter(|first| first.is_ascii_alphanumeric() || "-_/:".contains(*first))?;
    Some((first, &text[1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_agrees_with_its_regular_expression() {
        for text in
            ["^ab$", "^ab", "^ab?$", "^ab*", r"^a\.b", "^a.b", "^a.*", "^ab|c", "b$", "$", "^$", "^ab{0}c"]
        {
            for name in ["a", "ab", "abc", "a.b", "axb", "ac", "cab"] {
                assert_eq!(
                    Pattern::new(text).matches(name),
                    NameMatcher::of_regex(text).unwrap().matches(name),
                    "{text} {name}"
                );
            }
        }
    }
}
