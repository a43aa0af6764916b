//! Matches the names of topics and queues against the pattern of a grant.

use super::regex_cost::RegexCost;
use fancy_regex::{Expr, Regex, RegexBuilder};
use quorate_consensus::run_blocking;
use quorate_types::{Filter, NamePattern, Refusal};
use quorate_wire::v1;
use std::sync::OnceLock;

/// The longest regular expression. It has room for a list of a hundred names.
const REGEX_BYTES_MAX: usize = 4 << 10;
/// Limits the memory of a compiled expression. A short one with nested counted repetitions could take gigabytes.
const COMPILED_BYTES_MAX: usize = 4 << 20;
/// Limits the memory that the engine uses to speed up later matches. Names are short, so it needs little.
const MATCH_CACHE_BYTES_MAX: usize = 64 << 10;

/// A [`NamePattern`] that can be matched.
#[derive(Clone, Debug)]
pub struct NameMatcher {
    pattern: NamePattern,
    /// Compiled on first use, because many patterns are never matched. `None` if the
    /// expression is invalid.
    regex: OnceLock<Option<Regex>>,
}

impl NameMatcher {
    /// A regular expression is compiled when it is first needed.
    pub fn new(pattern: NamePattern) -> Self {
        Self { pattern, regex: OnceLock::new() }
    }

    /// Validates and compiles the pattern of a grant.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the filter or the regular expression is invalid, or if the grant has both.
    pub fn of_grant(grant: &v1::Grant) -> Result<Self, Refusal> {
        let Some(text) = &grant.name_regex else {
            let filter = Filter::parse(&grant.name_filter).map_err(Refusal::invalid)?;
            return Ok(Self::new(NamePattern::Filter(filter)));
        };
        if !grant.name_filter.is_empty() {
            return Err(Refusal::invalid("a grant has both name_filter and name_regex: set only one"));
        }

        Self::of_regex(text)
    }

    /// Compiles a regular expression.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if it is invalid or too large.
    pub fn of_regex(text: &str) -> Result<Self, Refusal> {
        let regex = compile(text)?;

        Ok(Self { pattern: NamePattern::Regex(text.to_owned()), regex: OnceLock::from(Some(regex)) })
    }

    /// Like [`Self::of_regex`], but does not compile the usual expressions for all names and for none.
    pub fn check_regex(text: &str) -> Result<(), Refusal> {
        if text.is_empty() || NamePattern::is_match_all(text) {
            Ok(())
        } else {
            Self::of_regex(text).map(drop)
        }
    }

    /// The cost of a regular expression. An invalid one costs nothing, because it is never compiled.
    pub fn cost_of_regex(text: &str) -> RegexCost {
        cost_of(text).unwrap_or_default()
    }

    /// The pattern as it is stored.
    pub fn pattern(&self) -> &NamePattern {
        &self.pattern
    }

    /// Returns whether the pattern matches `name`. A match that exceeds the limit on backtracking returns false.
    pub fn matches(&self, name: &str) -> bool {
        match &self.pattern {
            pattern if pattern.matches_all() => true,
            pattern if pattern.matches_none() => false,
            NamePattern::Filter(filter) => filter.matches(name),
            NamePattern::Regex(text) => {
                let regex = self.regex.get_or_init(|| compile(text).ok());
                regex.as_ref().is_some_and(|regex| regex.is_match(name).unwrap_or(false))
            }
        }
    }
}

fn cost_of(text: &str) -> Result<RegexCost, Refusal> {
    if text.len() > REGEX_BYTES_MAX {
        let text = format!("the regular expression has {} bytes; the limit is {REGEX_BYTES_MAX}", text.len());
        return Err(Refusal::invalid(text));
    }

    let expression = Expr::parse_tree(text).map_err(|error| invalid(text, &error))?.expr;
    RegexCost::of(&expression).ok_or_else(|| {
        Refusal::invalid(format!(
            "the regular expression {text:?} could take too long: use fewer repetitions and classes, and no subroutine"
        ))
    })
}

fn compile(text: &str) -> Result<Regex, Refusal> {
    let cost = cost_of(text)?;
    let mut builder = RegexBuilder::new(text);
    builder
        .backtrack_limit(cost.backtracks)
        .delegate_size_limit(COMPILED_BYTES_MAX / cost.parts)
        .delegate_dfa_size_limit(MATCH_CACHE_BYTES_MAX / cost.parts);

    run_blocking(|| builder.build()).map_err(|error| invalid(text, &error))
}

fn invalid(text: &str, error: &fancy_regex::Error) -> Refusal {
    Refusal::invalid(format!("{text:?} is not a valid regular expression: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Reason;

    fn grant(regex: &str) -> v1::Grant {
        v1::Grant { name_regex: Some(regex.to_owned()), ..v1::Grant::default() }
    }

    fn matches(regex: &str, name: &str) -> bool {
        NameMatcher::new(NamePattern::Regex(regex.to_owned())).matches(name)
    }

    #[test]
    fn regular_expressions_follow_the_rules_of_rabbitmq() {
        assert!(matches("orders", "eu.orders.paid"));
        assert!(!matches("^orders$", "orders.paid"));
        assert!(matches(r"^(amq\.gen.*|app-\w+)$", "app-mail"));
        assert!(matches(r"^(?!amq\.).*", "orders"));
        assert!(!matches(r"^(?!amq\.).*", "amq.topic"));
        assert!(!matches("", "orders"));
        assert!(!matches("^$", "orders"));
    }

    #[test]
    fn expression_that_could_run_for_long_without_backtracking_is_refused() {
        for regex in [r"()(?:(?:\1){99999}){99999}", r"()(?>\1{0,999}){0,999}", r"()(\g<1>\g<1>)"] {
            assert!(NameMatcher::of_regex(regex).is_err(), "{regex}");
        }
        assert!(matches(r"^([a-z]{1,64}\.){1,8}$", "orders.paid."));
    }

    #[test]
    fn classes_that_are_slow_to_compile_are_refused() {
        for class in ["[".repeat(20) + r"\S" + &"a]".repeat(20), r"[\S]".repeat(20), r"\p{Any}".repeat(20)] {
            assert!(NameMatcher::of_regex(&format!("(?i){class}")).is_err(), "{class}");
        }
        assert!(matches(r"(?i)^[\w.-]+-[a-f]$", "Orders-F"));
    }

    #[test]
    fn match_that_backtracks_too_much_denies() {
        // The second alternative matches, but only after the first has failed in exponentially many ways.
        let regex = r"^(?:(a|a)+\1(?=b)|a+)$";

        assert!(matches(regex, "aaaa"));
        assert!(!matches(regex, &"a".repeat(200)));
    }

    #[test]
    fn invalid_patterns_are_refused_and_match_nothing() {
        let both = v1::Grant { name_filter: "#".to_owned(), ..grant(".*") };
        let too_long = "a".repeat(REGEX_BYTES_MAX + 1);

        for invalid in [grant("(orders"), grant("((a{1000}){1000}){1000}"), grant(&too_long), both] {
            let refusal = NameMatcher::of_grant(&invalid).unwrap_err();
            assert_eq!(refusal.reason, Reason::InvalidArgument);
        }
        assert!(!matches("(orders", "(orders"));
    }

    #[test]
    fn backreference_costs_as_much_as_the_text_that_it_compares() {
        let many = format!(r"^(.{{60}})(?:(?=.)|(?=..)){{14}}{}(?!\1)", r"(?=\1)".repeat(20));

        assert!(NameMatcher::of_regex(&format!("(?i){many}")).is_err());
        assert!(matches(r"(?i)^(\w+)-\1$", "orders-ORDERS"));
    }

    #[test]
    fn look_around_may_be_repeated_only_if_it_is_short() {
        assert!(NameMatcher::of_regex(r"(?:(?:(?=.*$)()){2000}.(?:(?=.?)|(?=.*)|(?!!)))*(?=!)").is_err());
        assert!(NameMatcher::of_regex(r"(?:(?=.*$).)*(?=!)").is_err());

        assert!(matches(r"^(?:(?!tmp)[a-z]+\.)*[a-z]+$", "eu.orders.paid"));
        assert!(matches(r"^((?!amq\.).)*$", &"a".repeat(255)));
        assert!(matches(r"^(?!amq\.)(?!.*\.dlq$)(\w+\.)*\w+$", &["orders"; 30].join(".")));
    }
}
