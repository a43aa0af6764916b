//! Formats durations, and times in UTC.

use super::Count;
use quorate_types::units::format_rounded_ms;
use time::OffsetDateTime;

/// Each unit with its length in seconds. The longest is first.
const UNITS: [(u64, &str); 4] = [(86_400, "day"), (3_600, "hour"), (60, "minute"), (1, "second")];

/// Formats milliseconds in the largest unit, for a sentence: `4 minutes`.
pub(crate) fn format_rough_duration(ms: u64) -> String {
    let seconds = ms / 1_000;
    let (length, word) = UNITS.into_iter().find(|(length, ..)| seconds >= *length).unwrap_or(UNITS[3]);
    (seconds / length).counted(word)
}

/// The current time in milliseconds since 1970. Other times are formatted relative to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Now(pub(crate) u64);

impl Now {
    /// Formats a time as `14:27:55`, with the date if it is not today, and with the year if it is not this year.
    pub(crate) fn time(self, ms: u64) -> String {
        let (Some(time), Some(now)) = (date_time(ms), date_time(self.0)) else { return format!("{ms} ms") };
        let (hour, minute, second) = time.to_hms();
        let date = match (time.date() == now.date(), time.year() == now.year()) {
            (true, _) => String::new(),
            (false, true) => format!("{} {} ", time.day(), time.month()),
            (false, false) => format!("{} {} {} ", time.day(), time.month(), time.year()),
        };
        format!("{date}{hour:02}:{minute:02}:{second:02}")
    }

    /// Formats the current time of day.
    pub(crate) fn clock(self) -> String {
        self.time(self.0)
    }

    /// Formats the time that has passed since `ms`.
    pub(crate) fn age(self, ms: u64) -> String {
        format_rounded_ms(self.0.saturating_sub(ms))
    }
}

/// Returns `None` after the year 9999. A publisher chooses the delivery time of a message, so it can be any number.
fn date_time(ms: u64) -> Option<OffsetDateTime> {
    OffsetDateTime::from_unix_timestamp(i64::try_from(ms / 1_000).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_in_a_sentence_has_one_unit() {
        assert_eq!([60_000, 252_000].map(format_rough_duration), ["1 minute", "4 minutes"]);
    }

    #[test]
    fn time_has_a_date_unless_it_is_today() {
        const DAY_MS: u64 = 86_400_000;
        let now = Now(1_773_153_127_000);
        assert_eq!(now.time(now.0), "14:32:07");
        assert_eq!(now.time(now.0 + 7 * DAY_MS), "17 March 14:32:07");
        assert_eq!(now.time(now.0 - 365 * DAY_MS), "10 March 2025 14:32:07");
        assert_eq!(now.time(u64::MAX), format!("{} ms", u64::MAX));
    }
}
