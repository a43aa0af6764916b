//! Options that take one word from a fixed list, such as `--match any`.
//!
//! The words stand for values of enums from other crates, which do not derive clap's `ValueEnum`.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};

/// The words that an option accepts: the word, the value that it stands for, and its help text.
pub(super) type Choices<T> = &'static [(&'static str, T, &'static str)];

/// Returns a parser that accepts the words of `choices`, and lists them in `--help`.
pub(super) fn one_of<T: Copy + Send + Sync>(choices: Choices<T>) -> impl TypedValueParser<Value = T> {
    let words = choices.iter().map(|(word, _, help)| PossibleValue::new(*word).help(*help));
    let value_of =
        move |typed: String| choices.iter().find(|(word, ..)| *word == typed).map(|(_, value, _)| *value);
    PossibleValuesParser::new(words).try_map(move |typed| value_of(typed).ok_or("unknown value"))
}

/// Returns the word for `value`. A value that is not listed, such as `Unspecified`, gets the first word.
pub(super) fn word_for<T: PartialEq>(choices: Choices<T>, value: T) -> &'static str {
    let choice = choices.iter().find(|(_, listed, _)| *listed == value).or(choices.first());
    choice.map_or("", |(word, ..)| word)
}
