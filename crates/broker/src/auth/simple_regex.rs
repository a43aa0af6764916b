//! Matches the usual regular expressions of devices without compiling them.
//!
//! After its variables are replaced, each device has an expression of its own. Compiling one takes a hundred times as long as
//! parsing it, which would stall a node when thousands of devices connect at once.
//!
//! An expression is *simple* if it has only literals, classes, `.`, `^`, `$`, groups, alternatives and `?`, and if `*` and `+`
//! repeat single characters. Each element is applied once, to all positions that a match can have reached.

use fancy_regex::{Assertion, Expr};

/// Byte offsets in the text, in ascending order.
type Positions = Vec<usize>;

/// Returns whether the expression finds a match in the text, or `None` if the expression is not simple.
///
/// `is_in_class` tests one character against a class such as `[a-z]`.
pub(super) fn matches(regex: &str, text: &str, is_in_class: &dyn Fn(&str, &str) -> bool) -> Option<bool> {
    let expression = Expr::parse_tree(regex).ok()?.expr;
    let starts = (0..=text.len()).filter(|start| text.is_char_boundary(*start)).collect();

    Some(!Search { text, is_in_class }.advance(&expression, starts)?.is_empty())
}

struct Search<'a> {
    text: &'a str,
    is_in_class: &'a dyn Fn(&str, &str) -> bool,
}

impl Search<'_> {
    /// The positions at which a match of the expression ends, if it begins at one of `starts`.
    fn advance(&self, expression: &Expr, starts: Positions) -> Option<Positions> {
        let keep = |wanted| starts.iter().copied().filter(|start| *start == wanted).collect();

        Some(match expression {
            Expr::Empty => starts,
            Expr::Assertion(Assertion::StartText) => keep(0),
            Expr::Assertion(Assertion::EndText) => keep(self.text.len()),
            Expr::Group(child) => self.advance(child, starts)?,
            Expr::Concat(children) => {
                children.iter().try_fold(starts, |ends, child| self.advance(child, ends))?
            }
            Expr::Alt(children) => children.iter().try_fold(Vec::new(), |ends, child| {
                Some(union(ends, self.advance(child, starts.clone())?))
            })?,
            Expr::Repeat { child, lo: 0, hi: 1, .. } => union(self.advance(child, starts.clone())?, starts),
            Expr::Repeat { child, lo: lo @ (0 | 1), hi: usize::MAX, .. } if is_character(child) => {
                self.repeat(child, if *lo == 1 { self.advance(child, starts)? } else { starts })
            }
            _ if is_character(expression) => {
                starts.iter().filter_map(|start| self.step(expression, *start)).collect()
            }
            _ => return None,
        })
    }

    /// Matches a character any number of times.
    fn repeat(&self, character: &Expr, starts: Positions) -> Positions {
        let mut ends = Positions::new();

        for start in starts {
            if ends.last().is_none_or(|last| *last < start) {
                ends.extend(std::iter::successors(Some(start), |end| self.step(character, *end)));
            }
        }
        ends
    }

    /// The position behind the character at `start`, if that matches.
    fn step(&self, character: &Expr, start: usize) -> Option<usize> {
        let end = start + self.text[start..].chars().next()?.len_utf8();
        let found = &self.text[start..end];

        let is_match = match character {
            Expr::Literal { val, .. } => val == found,
            Expr::Delegate { inner, .. } => (self.is_in_class)(inner, found),
            _ => found != "\n",
        };
        is_match.then_some(end)
    }
}

fn is_character(expression: &Expr) -> bool {
    match expression {
        Expr::Literal { val, casei } => !casei && val.chars().count() == 1,
        _ => matches!(
            expression,
            Expr::Delegate { casei: false, .. } | Expr::Any { newline: false, crlf: false }
        ),
    }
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

    fn simple_expression() -> impl Strategy<Value = String> {
        let elements = ["a", "b", "é", r"\.", ".", "^", "$", "a*", "b+", ".*", ".+?", r"[^.]+", "[ab]"];

        prop::sample::select(elements.to_vec()).prop_map(str::to_owned).prop_recursive(3, 12, 4, |inner| {
            prop_oneof![
                3 => prop::collection::vec(inner.clone(), 1..5).prop_map(|parts| parts.concat()),
                1 => (inner.clone(), inner.clone()).prop_map(|(left, right)| format!("({left}|{right})")),
                1 => inner.prop_map(|part| format!("(a{part})?")),
            ]
        })
    }

    proptest! {
        #[test]
        fn simple_expression_matches_like_the_engine(regex in simple_expression(), texts in prop::collection::vec("[abé.]{0,6}", 20)) {
            let compiled = Regex::new(&regex).unwrap();
            let is_in_class = |class: &str, found: &str| if class == "[ab]" { "ab".contains(found) } else { found != "." };

            for text in texts {
                prop_assert_eq!(matches(&regex, &text, &is_in_class), compiled.is_match(&text).ok(), "{} in {}", regex, text);
            }
        }
    }

    #[test]
    fn other_expressions_are_left_to_the_engine() {
        for regex in ["(?i)a", "x(?!a)", "(ab)*", "a{2}", r"(a)\1", r"\ba", "("] {
            assert_eq!(matches(regex, "a", &engine_matches), None, "{regex}");
        }
        assert_eq!(matches(r"^up\.d-1\.\w+$", "up.d-1.state", &engine_matches), Some(true));
    }
}
