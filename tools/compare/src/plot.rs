//! Draws benchmark results as SVG bar charts. All sizes are in SVG user units.

use crate::results::{Measurement, Results};
use crate::workloads::Workload;
use svg::Document;
use svg::node::element::{Group, Rectangle, Text, Title};

/// One color per broker, from the color-blind-safe palette by Okabe and Ito.
const COLORS: [&str; 8] =
    ["#d55e00", "#999999", "#0072b2", "#56b4e9", "#009e73", "#f0e442", "#e69f00", "#cc79a7"];
const BAR_HEIGHT: f64 = 13.0;
const GROUP_GAP: f64 = 14.0;
const LEFT_MARGIN: f64 = 270.0;
const BAR_LENGTH_MAX: f64 = 520.0;
const WIDTH: f64 = 900.0;
const LEGEND_LINE_HEIGHT: f64 = 16.0;

/// Draws a chart with one group of bars per workload and one bar per measured broker. Bar lengths are logarithmic, and
/// each bar is labelled with its median.
pub(crate) fn bar_chart(
    title: &str,
    results: &Results,
    workloads: &[&Workload],
    metric: impl Fn(&Measurement) -> Option<f64>,
) -> String {
    let brokers = results.brokers();
    let medians: Vec<Vec<Option<f64>>> = workloads
        .iter()
        .map(|w| brokers.iter().map(|b| Some(results.spread(*b, w.name, &metric)?.median)).collect())
        .collect();
    let positive_values = || medians.iter().flatten().flatten().copied().filter(|value| *value > 0.0);
    // Start the axis 20% below the smallest value, so that the shortest bar is visible.
    let axis_min = positive_values().fold(f64::MAX, f64::min) / 1.25;
    let axis_max = positive_values().fold(f64::MIN_POSITIVE, f64::max);
    let length = |value: f64| (value / axis_min).log10() / (axis_max / axis_min).log10() * BAR_LENGTH_MAX;
    let mut document = Document::new().add(text(20.0, 24.0, 16, title));
    let (mut x, mut y) = (20.0, 34.0);
    for (broker, color) in brokers.iter().zip(COLORS.iter().cycle()) {
        let label = broker.title();
        // The color swatch and padding, plus an estimated width per character.
        let width = 36.0 + 6.2 * label.len() as f64;
        if x + width > WIDTH {
            (x, y) = (20.0, y + LEGEND_LINE_HEIGHT);
        }
        document = document.add(rectangle(x, y, 11.0, color)).add(text(x + 16.0, y + 10.0, 11, label));
        x += width;
    }
    y += LEGEND_LINE_HEIGHT + 10.0;
    for (workload, values) in workloads.iter().zip(&medians) {
        let mut group = Group::new().add(text(20.0, y + 11.0, 12, workload.title));
        for ((broker, color), value) in brokers.iter().zip(COLORS.iter().cycle()).zip(values) {
            let Some(value) = value.filter(|value| *value > 0.0) else { continue };
            let bar = rectangle(LEFT_MARGIN, y, length(value), color).add(Title::new(broker.title()));
            let label = text(LEFT_MARGIN + length(value) + 5.0, y + 10.0, 10, &format_label(value));
            group = group.add(bar).add(label);
            y += BAR_HEIGHT;
        }
        document = document.add(group);
        y += GROUP_GAP;
    }
    document.set("viewBox", (0, 0, WIDTH, y)).set("font-family", "sans-serif").to_string()
}

fn rectangle(x: f64, y: f64, width: f64, color: &str) -> Rectangle {
    let positioned = Rectangle::new().set("x", x).set("y", y);
    positioned.set("width", format!("{width:.1}")).set("height", BAR_HEIGHT - 2.0).set("fill", color)
}

fn text(x: f64, y: f64, size: u32, content: &str) -> Text {
    Text::new(content).set("x", format!("{x:.1}")).set("y", y).set("font-size", size)
}

fn format_label(value: f64) -> String {
    match value {
        big if big >= 10_000.0 => format!("{:.0} k", big / 1_000.0),
        middle if middle >= 100.0 => format!("{middle:.0}"),
        small => format!("{small:.1}"),
    }
}
