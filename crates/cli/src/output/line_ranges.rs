//! [`LineRanges`]: the numbers of the input lines that a command has stored.

use std::fmt;
use std::ops::RangeInclusive;

/// Line numbers, which are shown as ranges such as `1-500, 502`.
#[derive(Debug, Default)]
pub(crate) struct LineRanges(Vec<RangeInclusive<u64>>);

impl LineRanges {
    /// Adds a line whose number is higher than all earlier ones.
    pub(crate) fn add(&mut self, line: u64) {
        match self.0.last_mut() {
            Some(last) if last.end() + 1 == line => *last = *last.start()..=line,
            _ => self.0.push(line..=line),
        }
    }
}

impl fmt::Display for LineRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let format = |range: &RangeInclusive<u64>| match range.clone().into_inner() {
            (first, last) if first == last => first.to_string(),
            (first, last) => format!("{first}-{last}"),
        };
        let ranges: Vec<String> = self.0.iter().map(format).collect();
        if ranges.is_empty() { f.write_str("none") } else { f.write_str(&ranges.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_lines_form_a_range() {
        let mut lines = LineRanges::default();
        assert_eq!(lines.to_string(), "none");

        [1, 2, 3, 5].into_iter().for_each(|line| lines.add(line));
        assert_eq!(lines.to_string(), "1-3, 5");
    }
}
