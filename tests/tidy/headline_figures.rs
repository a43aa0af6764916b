//! The README repeats some results of the benchmarks. After a new measurement, they are easily forgotten.

use crate::source::Violation;

pub const PAGE: &str = "docs/reference/benchmarks.md";

/// The title of each row in the README, and in the summary of the benchmarks.
const ROWS: [(&str, &str); 6] = [
    ("RabbitMQ's own PerfTest, messages/s", "RabbitMQ's PerfTest: publish, deliver and ack, messages/s"),
    ("Confirms/s, 1 in flight", "Publish, window 1, messages/s"),
    ("Confirms/s, 64 in flight", "Publish, window 64, messages/s"),
    ("Confirms/s, 1,000 connections with 1 each", "1,000 connections, window 1 each, messages/s"),
    ("Published, delivered and acked, messages/s", "Publish, deliver and ack, messages/s"),
    ("End-to-end p99 at 1,000 messages/s, ms", "End-to-end p99 at 1,000 messages/s, ms"),
];

/// The column of the summary for each column of the README.
const COLUMNS: [usize; 4] = [1, 5, 3, 4];

/// The README rounds to three digits, or to one decimal.
pub fn match_benchmarks(readme: &str, page: &str) -> Vec<Violation> {
    let is_rounded = |(shown, measured): (Option<f64>, Option<f64>)| match shown.zip(measured) {
        Some((shown, measured)) => (shown - measured).abs() <= (measured * 0.005).max(0.05),
        None => shown.is_none() && measured.is_none(),
    };
    let matches = |(title, source): &(&str, &str)| {
        let (Some(shown), Some(measured)) = (cells(readme, title), cells(page, source)) else { return false };
        shown.into_iter().zip(COLUMNS.map(|column| *measured.get(column)?)).all(is_rounded)
    };

    let wrong = ROWS.iter().filter(|row| !matches(row));
    wrong
        .map(|(title, _)| Violation {
            path: "README.md".into(),
            line: 1,
            message: format!("the row \"{title}\" differs from {PAGE}"),
        })
        .collect()
}

fn cells(page: &str, title: &str) -> Option<Vec<Option<f64>>> {
    let row = page.lines().find_map(|line| line.strip_prefix(&format!("| {title} |")))?;

    Some(row.split_terminator('|').map(|cell| cell.trim().replace(',', "").parse().ok()).collect())
}

#[test]
fn outdated_figure_is_found() {
    let page = "| Publish, window 1, messages/s | 991 | 1,354 | – | 750 | 2,770 | 776 |";
    let count = |first| {
        match_benchmarks(&format!("| Confirms/s, 1 in flight | {first} | 776 | 750 | 2,770 |"), page).len()
    };

    assert_eq!([count("1,350"), count("1,400")], [ROWS.len() - 1, ROWS.len()]);
}
