//! Finds the policy for a name.
//!
//! A virtual host can have a policy for each of 10,000 queues. Such patterns begin with a fixed text, which rules out most names
//! without compiling the expression.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_consensus::run_blocking;
use quorate_machine::VhostConfig;
use quorate_topology::{ObjectType, Policy, PolicyKind};
use quorate_types::{NamePattern, Reason, Refusal};

use quorate_auth::{NameMatcher, RegexCost};

/// The most steps for compiling and matching all patterns that one name can meet. Hostile patterns then take some tenths of a
/// second. It allows about 10,000 ordinary patterns without a fixed beginning, or 40 with look-around.
const STEPS_PER_NAME_MAX: usize = 250_000_000;

/// The memory for compiled patterns. Further patterns are compiled for each match.
const COMPILED_BYTES_MAX: usize = 2 << 20;

/// The policies of one kind, by descending priority and then by name.
#[derive(Default)]
pub(super) struct RankedPolicies(Vec<(Arc<Policy>, Pattern)>);

struct Pattern {
    /// Every matching name begins with this text.
    prefix: String,
    rest: Rest,
    cost: RegexCost,
}

enum Rest {
    Anything,
    Nothing,
    /// The whole expression decides.
    Regex(Box<NameMatcher>),
    /// The same, but the compiled expression is not kept.
    RegexText(String),
}

impl RankedPolicies {
    pub(super) fn new(config: &VhostConfig, kind: PolicyKind) -> Self {
        let mut policies = config.policies(kind);
        policies.sort_by_key(|policy| Reverse(policy.priority));

        let mut ranked = Vec::new();
        let mut compiled_bytes = 0_usize;
        for policy in policies {
            let mut pattern = Pattern::new(&policy.pattern);
            if pattern.cost.bytes <= COMPILED_BYTES_MAX - compiled_bytes {
                compiled_bytes += pattern.cost.bytes;
            } else {
                pattern.rest = Rest::RegexText(policy.pattern.clone());
            }
            ranked.push((Arc::clone(policy), pattern));
        }

        Self(ranked)
    }

    pub(super) fn find(&self, name: &str, object: ObjectType) -> Option<&Policy> {
        self.find_where(name, object, |_| true)
    }

    pub(super) fn find_where(
        &self,
        name: &str,
        object: ObjectType,
        is_wanted: impl Fn(&Policy) -> bool,
    ) -> Option<&Policy> {
        self.search(name, object, is_wanted, |matching| matching.next())
    }

    pub(super) fn find_all(&self, name: &str, object: ObjectType) -> Vec<&Policy> {
        self.search(name, object, |_| true, |matching| matching.collect())
    }

    /// Passes the matching policies to `take`, best first.
    fn search<'a, T>(
        &'a self,
        name: &str,
        object: ObjectType,
        is_wanted: impl Fn(&Policy) -> bool,
        take: impl FnOnce(&mut dyn Iterator<Item = &'a Policy>) -> T,
    ) -> T {
        let candidates = self.0.iter().filter(|(policy, pattern)| {
            name.starts_with(&pattern.prefix) && policy.fits(object) && is_wanted(policy)
        });
        let has_regex = candidates.clone().any(|(_, pattern)| pattern.steps() > 0);
        let mut matching =
            candidates.filter(|(_, pattern)| pattern.matches(name)).map(|(policy, _)| &**policy);

        if has_regex { run_blocking(|| take(&mut matching)) } else { take(&mut matching) }
    }

    /// # Errors
    /// `LIMIT_REACHED` if [`Self::find`] could take too long for some name.
    pub(super) fn check_cost(&self) -> Result<(), Refusal> {
        let mut by_prefix: BTreeMap<&str, usize> = BTreeMap::new();
        for (_, pattern) in &self.0 {
            *by_prefix.entry(&pattern.prefix).or_default() += pattern.steps();
        }

        for prefix in by_prefix.keys() {
            let steps: usize = (0..=prefix.len()).filter_map(|end| by_prefix.get(prefix.get(..end)?)).sum();
            if steps > STEPS_PER_NAME_MAX {
                let text = "the patterns of the policies would take too long to match: begin them with ^ and a fixed text, or delete some";
                return Err(Refusal::new(Reason::LimitReached, text));
            }
        }

        Ok(())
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
        let cost =
            if let Rest::Regex(_) = rest { NameMatcher::cost_of_regex(text) } else { RegexCost::default() };
        Self { prefix, rest, cost }
    }

    fn steps(&self) -> usize {
        self.cost.steps + self.cost.bytes
    }

    fn matches(&self, name: &str) -> bool {
        name.starts_with(&self.prefix)
            && match &self.rest {
                Rest::Anything => true,
                Rest::Nothing => name.len() == self.prefix.len(),
                Rest::Regex(regex) => regex.matches(name),
                Rest::RegexText(text) => NameMatcher::new(NamePattern::Regex(text.clone())).matches(name),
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
    use quorate_topology::Settings;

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

    #[test]
    fn only_patterns_that_can_meet_the_same_name_share_the_limit() {
        let check = |pattern: fn(u32) -> String| {
            let mut config = VhostConfig::default();
            for number in 0..200 {
                let policy = Policy {
                    kind: PolicyKind::User,
                    name: number.to_string(),
                    pattern: pattern(number),
                    apply_to: "all".to_owned(),
                    priority: 0,
                    definition: Settings::new(),
                    chosen_by: None,
                };
                config.replace(quorate_machine::VhostSetting::Policy(policy.into()));
            }
            RankedPolicies::new(&config, PolicyKind::User).check_cost()
        };

        assert!(check(|number| format!("^app-{number}-(?!tmp).*")).is_ok());
        assert!(check(|number| format!("^(?!app-{number}).*")).is_err());
    }
}
