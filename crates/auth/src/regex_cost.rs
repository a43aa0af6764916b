//! Bounds the time and memory of a regular expression before it is compiled.
//!
//! An expression without look-around or backreferences is matched in linear time. Any other backtracks, and the engine counts only
//! the backtracks. So this module estimates the longest *pass* between two of them, and allows fewer backtracks the longer it is.
//! A *step* compares one element of the expression with one byte.

use quorate_types::NAME_BYTES_MAX;

use fancy_regex::Expr;

/// The most steps of one match. They take some milliseconds.
const STEPS_MAX: usize = 8_000_000;

/// An ordinary expression backtracks a few times for each byte of a name.
const BACKTRACKS_MIN: usize = NAME_BYTES_MAX;
const BACKTRACKS_MAX: usize = 20_000;

/// The steps of comparing one byte with a backreference that ignores case. The engine builds a class for each character.
const FOLDED_BYTE_STEPS: usize = 50;

/// The memory of a compiled part, of each of its elements, and of a class with all letters of Unicode.
const PART_BYTES: usize = 4 << 10;
const ELEMENT_BYTES: usize = 200;
const UNICODE_CLASS_BYTES: usize = 50 << 10;

/// The steps of adding the other case to a class with all of Unicode, and the most such classes.
const FOLD_STEPS: usize = 5_000_000;
const FOLDS_MAX: usize = 12;

/// Upper bounds for one expression.
#[derive(Clone, Copy, Debug, Default)]
pub struct RegexCost {
    /// The steps of matching one name, and of folding the case of classes.
    pub steps: usize,
    /// The memory of the compiled expression. Compiling takes about one step for each byte.
    pub bytes: usize,
    pub(super) backtracks: usize,
    /// The number of parts that are compiled separately.
    pub(super) parts: usize,
}

impl RegexCost {
    /// `None` if a match could take too long.
    pub(super) fn of(expression: &Expr) -> Option<Self> {
        let splits = count_splits(expression);
        let pass = if splits == 0 { unrolled(expression, |_| 1) } else { pass_steps(expression) };
        let backtracks = (STEPS_MAX / pass).min(BACKTRACKS_MAX);

        let folds = count_folds(expression);

        (backtracks >= BACKTRACKS_MIN && folds <= FOLDS_MAX).then(|| Self {
            steps: folds * FOLD_STEPS + pass * if splits == 0 { NAME_BYTES_MAX } else { backtracks },
            bytes: unrolled(expression, element_bytes).saturating_add((splits + 1) * PART_BYTES),
            backtracks,
            parts: splits.max(1),
        })
    }
}

/// The number of elements that may need the backtracking engine.
fn count_splits(expression: &Expr) -> usize {
    use fancy_regex::Assertion::{EndLine, EndText, StartLine, StartText};

    let is_linear = matches!(
        expression,
        Expr::Empty
            | Expr::Any { .. }
            | Expr::Literal { .. }
            | Expr::Delegate { .. }
            | Expr::Concat(_)
            | Expr::Alt(_)
            | Expr::Group(_)
            | Expr::Repeat { .. }
            | Expr::Assertion(StartText | EndText | StartLine { .. } | EndLine { .. })
    );

    usize::from(!is_linear) + expression.children_iter().map(count_splits).sum::<usize>()
}

/// How often compiling may fold the case of a large class: for each bracket, each property, and each side of a set operation.
fn count_folds(expression: &Expr) -> usize {
    match expression {
        Expr::Delegate { inner, casei: true, .. } => {
            let count =
                |texts: [&str; 3]| texts.iter().map(|text| inner.matches(text).count()).sum::<usize>();
            let folds = count(["[", r"\p", r"\P"]) + 2 * count(["&&", "--", "~~"]);

            if folds == 1 && element_bytes(expression) == ELEMENT_BYTES { 0 } else { folds }
        }
        _ => expression.children_iter().map(count_folds).sum(),
    }
}

/// The steps of one round of an unbounded repetition. Inner repetitions of one character share the bytes of the name with it.
fn round_steps(expression: &Expr) -> usize {
    match expression {
        Expr::Repeat { child, lo: 0 | 1, .. }
            if matches!(**child, Expr::Any { .. } | Expr::Literal { .. } | Expr::Delegate { .. }) =>
        {
            2
        }
        Expr::Concat(_) | Expr::Alt(_) | Expr::Group(_) => {
            expression.children_iter().map(round_steps).fold(1, usize::saturating_add)
        }
        _ => pass_steps(expression),
    }
}

fn pass_steps(expression: &Expr) -> usize {
    match expression {
        Expr::SubroutineCall(_) | Expr::Absent(_) => usize::MAX,
        Expr::Backref { casei, .. } | Expr::BackrefWithRelativeRecursionLevel { casei, .. } => {
            NAME_BYTES_MAX * if *casei { FOLDED_BYTE_STEPS } else { 1 }
        }
        Expr::Repeat { child, lo, hi, .. } => {
            let once = if count_splits(child) == 0 && *hi >= NAME_BYTES_MAX {
                unrolled(child, |_| 1)
            } else if *hi == usize::MAX {
                round_steps(child)
            } else {
                pass_steps(child)
            };
            let rounds = if *hi == usize::MAX { NAME_BYTES_MAX } else { *hi };
            once.saturating_mul(rounds.max(*lo).max(1))
        }
        _ => expression.children_iter().map(pass_steps).fold(1, usize::saturating_add),
    }
}

/// Adds up the weights of the elements that an expression has when its counted repetitions are written out.
fn unrolled(expression: &Expr, weight: fn(&Expr) -> usize) -> usize {
    let copies = match *expression {
        Expr::Repeat { lo, hi: usize::MAX, .. } => lo.max(1),
        Expr::Repeat { lo, hi, .. } => hi.max(lo).max(1),
        _ => 1,
    };
    let children =
        expression.children_iter().map(|child| unrolled(child, weight)).reduce(usize::saturating_add);

    children.unwrap_or_else(|| weight(expression)).saturating_mul(copies)
}

fn element_bytes(element: &Expr) -> usize {
    match element {
        Expr::Delegate { inner, .. } if inner.contains('\\') || !inner.is_ascii() => UNICODE_CLASS_BYTES,
        _ => ELEMENT_BYTES,
    }
}
