//! Charts of the last ten minutes, drawn as SVG.

use super::{Now, format_rate};
use askama::Template;
use askama::filters::HtmlSafe;
use quorate_client::stats::Series;

/// The time that a chart covers.
const SPAN_MS: u64 = 600_000;
/// The size of the coordinate system. The browser stretches it to the size of the chart.
const WIDTH: f64 = 600.0;
const HEIGHT: f64 = 100.0;
/// The highest value is drawn at this height, so that a steady line does not look like a border.
const PEAK_HEIGHT: f64 = 85.0;

/// A small chart without axes. A rate is a line, and an amount is a filled area.
#[derive(Debug, Template)]
#[template(path = "parts/sparkline.html")]
pub(crate) struct Sparkline {
    line: String,
    area: String,
}

impl Sparkline {
    pub(crate) fn of_rate(series: &Series, now: Now) -> Self {
        Self { line: points(series.iter().copied(), peak(series), now), area: String::new() }
    }

    pub(crate) fn of_amount(series: &Series, now: Now) -> Self {
        let corners = [series.last(), series.first()].into_iter().flatten().map(|(at, _)| (*at, 0.0));
        let area = points(series.iter().copied().chain(corners), peak(series), now);
        Self { area, ..Self::of_rate(series, now) }
    }
}

/// The rates at which the messages of a queue arrive and are acknowledged.
#[derive(Debug, Template)]
#[template(path = "parts/throughput.html")]
pub(crate) struct ThroughputChart {
    routed_line: String,
    acked_line: String,
    /// The area in which more messages arrived than were acknowledged. Empty unless the queue is behind.
    shortfall: String,
    routed_rate: String,
    acked_rate: String,
    peak_rate: String,
    start: String,
    end: String,
}

impl ThroughputChart {
    pub(crate) fn new(routed: &Series, acked: &Series, is_behind: bool, now: Now) -> Self {
        let top = peak(routed).max(peak(acked));
        let lower = routed.iter().zip(acked).map(|((at, routed), (_, acked))| (*at, routed.min(*acked)));
        let shortfall = routed.iter().copied().chain(lower.rev()).filter(|_| is_behind);
        let latest = |series: &Series| format_rate(series.last().map(|(_, rate)| *rate));
        Self {
            routed_line: points(routed.iter().copied(), top, now),
            acked_line: points(acked.iter().copied(), top, now),
            shortfall: points(shortfall, top, now),
            routed_rate: latest(routed),
            acked_rate: latest(acked),
            peak_rate: format_rate(Some(top)),
            start: now.time(now.0.saturating_sub(SPAN_MS)),
            end: now.clock(),
        }
    }
}

impl HtmlSafe for Sparkline {}
impl HtmlSafe for ThroughputChart {}

fn peak(series: &Series) -> f64 {
    series.iter().map(|(_, value)| *value).fold(0.0, f64::max)
}

/// Formats measurements for the attribute `points` of a line or polygon.
fn points(series: impl Iterator<Item = (u64, f64)>, peak: f64, now: Now) -> String {
    let point = |(at, value): (u64, f64)| {
        let x = WIDTH * (1.0 - now.0.saturating_sub(at).min(SPAN_MS) as f64 / SPAN_MS as f64);
        let y = if peak > 0.0 { HEIGHT - PEAK_HEIGHT * value / peak } else { HEIGHT };
        format!("{x:.0},{y:.0} ")
    };
    series.map(point).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_history_is_drawn_at_the_right_edge() {
        let chart = Sparkline::of_amount(&vec![(940_000, 0.0), (1_000_000, 7.0)], Now(1_000_000));
        assert_eq!(chart.line, "540,100 600,15 ");
        assert_eq!(chart.area, "540,100 600,15 600,100 540,100 ");
    }

    #[test]
    fn idle_series_is_a_flat_line() {
        assert_eq!(Sparkline::of_rate(&vec![(0, 0.0), (1_000, 0.0)], Now(1_000)).line, "599,100 600,100 ");
    }
}
