//! Draws all rows as SVG: a line for each section, and a dot for each row on a logarithmic axis.

use std::collections::BTreeMap;

use super::results::{Median, geometric_mean};
use super::table::{BOUND, BULK_BOUND};

/// The factors at the ends of the axis. Rows beyond them are drawn there.
const FACTOR_MIN: f64 = 0.125;
const FACTOR_MAX: f64 = 64.0;

const TOP: usize = 80;
const LINE_HEIGHT: usize = 26;

fn x_of(factor: f64) -> f64 {
    (110.0 + 540.0 * (factor.clamp(FACTOR_MIN, FACTOR_MAX) / FACTOR_MIN).log(FACTOR_MAX / FACTOR_MIN)).round()
}

fn text(x: f64, y: usize, anchor: &str, words: &str) -> String {
    format!(r#"<text x="{x}" y="{y}" text-anchor="{anchor}">{words}</text>"#)
}

/// `medians` has the worst row first.
pub(super) fn draw(medians: &[Median<'_>]) -> String {
    let mut sections: BTreeMap<&str, Vec<&Median<'_>>> = BTreeMap::new();
    for row in medians {
        sections.entry(row.name.split('.').nth(1).unwrap_or_default()).or_default().push(row);
    }
    let bottom = TOP + sections.len() * LINE_HEIGHT;
    let (rows, mean, height) = (medians.len(), geometric_mean(medians), bottom + 10);
    let mut svg = vec![
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 940 {height}" font-family="sans-serif" font-size="12">"#
        ),
        r#"<rect width="100%" height="100%" fill="white"/>"#.to_owned(),
        text(
            10.0,
            20,
            "start",
            &format!("Processor time over Redis's: {rows} rows, geometric mean {mean:.2}. Lower is better."),
        ),
        text(
            10.0,
            40,
            "start",
            &format!(
                "Dots have a bound of {BOUND}. Rings are bulk writes, with {BULK_BOUND}. Red rows exceed their bound."
            ),
        ),
        text(675.0, TOP - 8, "start", "the worst row"),
    ];
    for factor in [FACTOR_MIN, 0.25, 0.5, 1.0, 2.0, BOUND, BULK_BOUND, 32.0, FACTOR_MAX] {
        let (x, colour) = (x_of(factor), if [1.0, BOUND, BULK_BOUND].contains(&factor) { "gray" } else { "gainsboro" });
        let sign = match factor {
            FACTOR_MIN => "≤",
            FACTOR_MAX => "≥",
            _ => "",
        };
        svg.push(format!(r#"<path d="M{x} {TOP}V{bottom}" stroke="{colour}"/>"#));
        svg.push(text(x, TOP - 8, "middle", &format!("{sign}{factor}")));
    }
    for (line, (section, rows)) in sections.iter().enumerate() {
        let top = TOP + line * LINE_HEIGHT;
        svg.push(text(98.0, top + 17, "end", section));
        svg.push(text(675.0, top + 17, "start", &label(rows[0])));
        // Neighbours get different heights, so that they do not hide each other.
        svg.extend(rows.iter().enumerate().map(|(at, row)| dot(row, top + [13, 7, 16, 10, 19][at % 5])));
    }
    svg.join("\n") + "\n</svg>\n"
}

fn label(row: &Median<'_>) -> String {
    format!("{}: {:.1}", row.name, row.sample.factor())
}

fn dot(row: &Median<'_>, y: usize) -> String {
    let colour = if row.is_over() { "crimson" } else { "steelblue" };
    let fill = if row.bound == BULK_BOUND { "white" } else { colour };
    let (x, label) = (x_of(row.sample.factor()), label(row));
    format!(r#"<circle cx="{x}" cy="{y}" r="2.5" fill="{fill}" stroke="{colour}"><title>{label}</title></circle>"#)
}
