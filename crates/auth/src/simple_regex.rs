//! Matches the usual regular expressions of devices without compiling them.
//!
//! After its variables are replaced, each device has an expression of its own. Compiling one takes a hundred times as long as
//! parsing it, which would stall a node when thousands of devices connect at once.
//!
//! An expression is *simple* if its matches do not depend on the order of backtracking, as they do with backreferences and atomic
//! groups. Each element is then applied to all positions that a match can have reached.

use fancy_regex::{Assertion, Expr, LookAround};
use std::cell::Cell;

/// The most positions to which elements are applied. Beyond that, compiling the expression is faster.
const STEPS_MAX: usize = 50_000;

/// Byte offsets in the text, in ascending order.
type Positions = Vec<usize>;

/// Returns whether the expression finds a match in the text. `None` if the expression is not simple, or takes too many steps.
///
/// `is_in_class` tests one character against a class such as `[a-z]`.
pub(super) fn matches(regex: &str, text: &str, is_in_class: &dyn Fn(&str, &str) -> bool) -> Option<bool> {
    let expression = Expr::parse_tree(regex).ok()?.expr;
    let search = Search { text, is_in_class, steps_left: Cell::new(STEPS_MAX) };

    Some(!search.advance(&expression, search.all_positions())?.is_empty())
}

struct Search<'a> {
    text: &'a str,
    is_in_class: &'a dyn Fn(&str, &str) -> bool,
    steps_left: Cell<usize>,
}

impl Search<'_> {
    fn all_positions(&self) -> Positions {
        (0..=self.text.len()).filter(|start| self.text.is_char_boundary(*start)).collect()
    }

    /// The positions at which a match of the expression ends, if it begins at one of `starts`.
    fn advance(&self, expression: &Expr, starts: Positions) -> Option<Positions> {
        self.steps_left.set(self.steps_left.get().checked_sub(1 + starts.len())?);

        match expression {
            Expr::Empty => Some(starts),
            Expr::Assertion(assertion) => keep(starts, |start| self.holds(*assertion, start)),
            Expr::Group(child) => self.advance(child, starts),
            Expr::Concat(children) => {
                children.iter().try_fold(starts, |ends, child| self.advance(child, ends))
            }
            Expr::Alt(children) => children
                .iter()
                .try_fold(Vec::new(), |ends, child| Some(union(ends, self.advance(child, starts.clone())?))),
            Expr::Repeat { child, lo, hi, .. } => {
                let required = (0..*lo).try_fold(starts, |ends, _| self.advance(child, ends))?;
                self.repeat(child, required, hi.checked_sub(*lo)?)
            }
            Expr::LookAround(child, kind @ (LookAround::LookAhead | LookAround::LookAheadNeg)) => {
                let is_negated = *kind == LookAround::LookAheadNeg;
                keep(starts, |start| Some(self.advance(child, vec![start])?.is_empty() == is_negated))
            }
            Expr::LookAround(child, kind) => {
                let is_negated = *kind == LookAround::LookBehindNeg;
                let ends = self.advance(child, self.all_positions())?;
                keep(starts, |start| Some(ends.binary_search(&start).is_err() == is_negated))
            }
            _ if is_character(expression) => {
                Some(starts.iter().filter_map(|start| self.step(expression, *start)).collect())
            }
            _ => None,
        }
    }

    /// Matches an expression up to `rounds_max` times. Each round continues only from the positions that the last one has added.
    fn repeat(&self, expression: &Expr, starts: Positions, rounds_max: usize) -> Option<Positions> {
        let mut added = starts.clone();
        let mut ends = starts;

        for _ in 0..rounds_max {
            added = self.advance(expression, added)?;
            added.retain(|end| ends.binary_search(end).is_err());
            if added.is_empty() {
                break;
            }

            for &end in &added {
                ends.insert(ends.partition_point(|earlier| *earlier < end), end);
            }
        }
        Some(ends)
    }

    fn holds(&self, assertion: Assertion, position: usize) -> Option<bool> {
        match assertion {
            Assertion::StartText => Some(position == 0),
            Assertion::EndText => Some(position == self.text.len()),
            Assertion::WordBoundary => Some(self.is_word_boundary(position)),
            Assertion::NotWordBoundary => Some(!self.is_word_boundary(position)),
            _ => None,
        }
    }

    fn is_word_boundary(&self, position: usize) -> bool {
        let (before, after) = self.text.split_at(position);
        let [ends_word, starts_word] = [before.chars().next_back(), after.chars().next()].map(|character| {
            character.is_some_and(|character| (self.is_in_class)(r"\w", character.encode_utf8(&mut [0; 4])))
        });

        ends_word != starts_word
    }

    /// The position behind the character at `start`, if that matches.
    fn step(&self, character: &Expr, start: usize) -> Option<usize> {
        let end = start + self.text[start..].chars().next()?.len_utf8();
        let found = &self.text[start..end];

        let is_match = match character {
            Expr::Literal { val, casei: false } => val == found,
            Expr::Literal { val, .. } if val.is_ascii() && found.is_ascii() => {
                val.eq_ignore_ascii_case(found)
            }
            Expr::Literal { val, .. } => {
                (self.is_in_class)(&format!("(?i){}", fancy_regex::escape(val)), found)
            }
            Expr::Delegate { inner, casei: false } => (self.is_in_class)(inner, found),
            Expr::Delegate { inner, .. } => (self.is_in_class)(&format!("(?i){inner}"), found),
            _ => found != "\n",
        };
        is_match.then_some(end)
    }
}

fn is_character(expression: &Expr) -> bool {
    match expression {
        Expr::Literal { val, .. } => val.chars().count() == 1,
        _ => matches!(expression, Expr::Delegate { .. } | Expr::Any { newline: false, crlf: false }),
    }
}

/// The positions that pass a test. `None` if the test has no result for one of them.
fn keep(positions: Positions, test: impl Fn(usize) -> Option<bool>) -> Option<Positions> {
    let mut kept = Positions::new();
    for position in positions {
        if test(position)? {
            kept.push(position);
        }
    }
    Some(kept)
}

fn union(mut positions: Positions, more: Positions) -> Positions {
    positions.extend(more);
    positions.sort_unstable();
    positions.dedup();
    positions
}

#[cfg(test)]
mod tests {
    use super::*;
    use fancy_regex::Regex;
    use proptest::prelude::*;

    fn engine_matches(regex: &str, text: &str) -> bool {
        Regex::new(regex).unwrap().is_match(text).unwrap()
    }

    /// Knows the classes of [`simple_expression`]. Compiling one for each character would take minutes.
    fn is_in_class(class: &str, found: &str) -> bool {
        match class {
            "[ab]" => "ab".contains(found),
            "(?i)[ab]" => "abA".contains(found),
            "(?i)a" => "aA".contains(found),
            "(?i)é" => "éÉ".contains(found),
            _ => found != ".",
        }
    }

    fn simple_expression() -> impl Strategy<Value = String> {
        let elements = [
            "a",
            "b",
            "é",
            r"\.",
            ".",
            "^",
            "$",
            "a*",
            "b+",
            ".*",
            ".+?",
            r"[^.]+",
            "[ab]",
            "[ab]{2}",
            "(?i:a)",
            "(?i:é)",
            "(?i:[ab])",
            r"\b",
            r"\B",
            "(?<=a)",
            r"(?<!b\.)",
        ];
        let rounds = prop::sample::select(vec!["?", "*", "+", "{2}", "{1,2}", "{2,}"]);

        prop::sample::select(elements.to_vec()).prop_map(str::to_owned).prop_recursive(3, 12, 4, move |inner| {
            prop_oneof![
                3 => prop::collection::vec(inner.clone(), 1..5).prop_map(|parts| parts.concat()),
                1 => (inner.clone(), inner.clone()).prop_map(|(left, right)| format!("({left}|{right})")),
                2 => (inner.clone(), rounds.clone()).prop_map(|(part, rounds)| format!("(a{part}){rounds}")),
                1 => (inner, "[=!]").prop_map(|(part, sign)| format!("(?{sign}{part})")),
            ]
        })
    }

    proptest! {
        #[test]
        fn simple_expression_matches_like_the_engine(regex in simple_expression(), texts in prop::collection::vec("[aaabAéÉ.]{0,6}", 20)) {
            let compiled = Regex::new(&regex).unwrap();

            for text in texts {
                prop_assert_eq!(matches(&regex, &text, &is_in_class), compiled.is_match(&text).ok(), "{} in {}", regex, text);
            }
        }
    }

    #[test]
    fn usual_expressions_of_devices_are_simple() {
        for regex in [r"^up\.d-1(\.\w+)*$", r"^(?!admin)[a-z]{2,8}\.d-1\b", r"(?i)^UP\.D-1\.[A-Z]+$"] {
            assert_eq!(matches(regex, "up.d-1.state", &engine_matches), Some(true), "{regex}");
            assert_eq!(matches(regex, "up.d-10.state", &engine_matches), Some(false), "{regex}");
        }
    }

    #[test]
    fn other_expressions_are_left_to_the_engine() {
        for regex in [r"(a)\1", "(?>a|ab)", "(", "((a?){999}){999}"] {
            assert_eq!(matches(regex, "a", &engine_matches), None, "{regex}");
        }
    }
}
