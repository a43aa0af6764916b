//! Formats counts, sizes and rates.

use quorate_types::units::{format_rounded_size, format_scaled};

/// Stands for a value that is unknown or does not apply.
pub(crate) const UNKNOWN: &str = "–";

/// [`Count::shortened`] and [`Count::counted`] shorten larger numbers.
const UNSHORTENED_MAX: u64 = 10_000_000;

/// Formats for whole numbers. They are methods, so that templates can call them.
pub(crate) trait Count {
    /// `23,890`.
    fn grouped(self) -> String;
    /// `23,890` or `2.39 bn`.
    fn shortened(self) -> String;
    /// `1 message`, `23,890 messages` or `2.39 bn messages`.
    fn counted(self, noun: &str) -> String;
    /// Like [`Count::counted`], but never shortened.
    fn counted_exactly(self, noun: &str) -> String;
    /// Chooses the form of a verb or pronoun that fits this number.
    fn choose(self, singular: &'static str, plural: &'static str) -> &'static str;
    /// A number of bytes, as `612 MB`.
    fn size(self) -> String;
}

impl Count for u64 {
    fn grouped(self) -> String {
        match self {
            0..1_000 => self.to_string(),
            _ => format!("{},{:03}", (self / 1_000).grouped(), self % 1_000),
        }
    }

    fn shortened(self) -> String {
        if self <= UNSHORTENED_MAX {
            self.grouped()
        } else {
            format_scaled(self, &["", "k", "m", "bn", "tn"])
        }
    }

    fn counted(self, noun: &str) -> String {
        format!("{} {noun}{}", self.shortened(), self.choose("", "s"))
    }

    fn counted_exactly(self, noun: &str) -> String {
        format!("{} {noun}{}", self.grouped(), self.choose("", "s"))
    }

    fn choose(self, singular: &'static str, plural: &'static str) -> &'static str {
        if self == 1 { singular } else { plural }
    }

    fn size(self) -> String {
        format_rounded_size(self)
    }
}

/// Turns a number as the pages print it, such as `5,000`, into `5000`. Any other text stays as it is.
pub(crate) fn without_grouping(text: &str) -> String {
    let digits = text.replace(',', "");

    if digits.parse().is_ok_and(|number: u64| number.grouped() == text) { digits } else { text.to_owned() }
}

/// Formats a rate per second. A rate below 10 has one decimal place, and only a rate of 0 is shown as `0`.
pub(crate) fn format_rate(rate: Option<f64>) -> String {
    match rate {
        None => UNKNOWN.to_owned(),
        Some(rate) if rate <= 0.0 => "0".to_owned(),
        Some(rate) if rate < 9.95 => format!("{:.1}", rate.max(0.1)),
        #[expect(clippy::cast_possible_truncation, reason = "the rate is positive and rounded")]
        Some(rate) => (rate.round() as u64).grouped(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_grouped_and_large_ones_are_shortened() {
        assert_eq!([0, 999, 23_890, 1_000_005].map(u64::grouped), ["0", "999", "23,890", "1,000,005"]);
        let shortened = [10_000_000, 12_440_000, 999_999_999, 2_394_000_000].map(u64::shortened);
        assert_eq!(shortened, ["10,000,000", "12.4 m", "1 bn", "2.39 bn"]);
        assert_eq!([0, 612_300_000, 8_000_000_000].map(u64::size), ["0 B", "612 MB", "8 GB"]);
        assert_eq!([1_u64.counted("node"), 1_200_u64.counted("node")], ["1 node", "1,200 nodes"]);
    }

    #[test]
    fn only_a_correctly_grouped_number_loses_its_commas() {
        let texts = ["5,000", "1,000,005", "1,5", "50,00", "a,b", "7"];
        assert_eq!(texts.map(without_grouping), ["5000", "1000005", "1,5", "50,00", "a,b", "7"]);
    }

    #[test]
    fn small_rate_is_not_rounded_to_zero() {
        let rates = [None, Some(0.0), Some(0.01), Some(9.96), Some(1_234.5)].map(format_rate);
        assert_eq!(rates, [UNKNOWN, "0", "0.1", "10", "1,235"]);
    }
}
