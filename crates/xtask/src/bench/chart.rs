//! Draws a comparison as an SVG bar chart.
//!
//! The workloads have different units, so each bar shows Warren's advantage on a logarithmic scale.
//! It extends to the right of 1 where Warren is ahead, and to the left where RabbitMQ is.

use super::report::{Report, Row};

const WIDTH: f64 = 1000.0;
const MARGIN: f64 = 16.0;
const ROW_HEIGHT: f64 = 24.0;
const ROWS_TOP: f64 = 96.0;
/// The right edges of the columns with Warren's and RabbitMQ's values.
const VALUE_COLUMNS: [f64; 2] = [530.0, 610.0];
/// The edges of the scale. The bars' labels need room beyond them.
const SCALE_LEFT: f64 = 670.0;
const SCALE_RIGHT: f64 = 945.0;
const AHEAD_COLOR: &str = "#0969da";
const BEHIND_COLOR: &str = "#d1600a";
const MUTED: &str = r##"fill="#59636e""##;

/// A logarithmic scale between two powers of two, which includes 1.
struct Scale {
    low: i32,
    high: i32,
}

impl Scale {
    fn of(rows: &[Row]) -> Self {
        let exponents = || rows.iter().filter_map(Row::advantage).map(f64::log2);
        Self {
            low: exponents().fold(-1.0, f64::min).floor() as i32,
            high: exponents().fold(1.0, f64::max).ceil() as i32,
        }
    }

    fn x(&self, advantage: f64) -> f64 {
        let share = (advantage.log2() - f64::from(self.low)) / f64::from(self.high - self.low);
        SCALE_LEFT + share * (SCALE_RIGHT - SCALE_LEFT)
    }

    /// Returns the values of the grid lines, which include 1.
    fn ticks(&self) -> impl Iterator<Item = f64> {
        let step = 1 + (self.high - self.low) / 7;
        let exponents = (self.low..=self.high).filter(move |exponent| exponent % step == 0);
        exponents.map(|exponent| 2f64.powi(exponent))
    }
}

/// Returns the chart. It has its own background, so that it is legible on dark pages too.
pub fn svg(report: &Report) -> String {
    let scale = Scale::of(&report.rows);
    let bottom = ROWS_TOP + ROW_HEIGHT * report.rows.len() as f64;
    let (height, header) = (bottom + MARGIN, ROWS_TOP - 8.0);
    let title = format!("Warren compared with {}", report.rabbitmq);
    let product = report.rabbitmq.split(' ').next().unwrap_or_default();
    let mut parts = vec![
        format!(
            r##"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img" font-family="Helvetica, Arial, sans-serif" font-size="12" fill="#1f2328">"##
        ),
        format!("<title>{}</title>", escape(&title)),
        r#"<rect width="100%" height="100%" fill="white"/>"#.to_owned(),
        text(
            MARGIN,
            30.0,
            "start",
            r#"font-size="18" font-weight="bold""#,
            &title,
        ),
        text(MARGIN, 50.0, "start", MUTED, &report.conditions),
        text(VALUE_COLUMNS[0], header, "end", MUTED, "Warren"),
        text(VALUE_COLUMNS[1], header, "end", MUTED, product),
        text(
            scale.x(1.0) - 8.0,
            header - 18.0,
            "end",
            &fill(BEHIND_COLOR),
            &format!("{product} is ahead"),
        ),
        text(
            scale.x(1.0) + 8.0,
            header - 18.0,
            "start",
            &fill(AHEAD_COLOR),
            "Warren is ahead",
        ),
    ];
    for index in (0..report.rows.len()).step_by(2) {
        let y = ROWS_TOP + ROW_HEIGHT * index as f64;
        parts.push(format!(
            r##"<rect y="{y}" width="100%" height="{ROW_HEIGHT}" fill="#f6f8fa"/>"##
        ));
    }
    for tick in scale.ticks() {
        let (x, color) = (
            scale.x(tick),
            if tick == 1.0 { "#1f2328" } else { "#e1e6eb" },
        );
        parts.push(format!(
            r#"<path d="M{x:.1} {ROWS_TOP}V{bottom}" stroke="{color}"/>"#
        ));
        let label = if tick < 1.0 {
            format!("1/{}", tick.recip())
        } else {
            format!("{tick}×")
        };
        parts.push(text(x, header, "middle", MUTED, &label));
    }
    for (index, row) in report.rows.iter().enumerate() {
        parts.extend(draw_row(row, ROWS_TOP + ROW_HEIGHT * index as f64, &scale));
    }
    parts.join("\n") + "\n</svg>\n"
}

fn draw_row(row: &Row, top: f64, scale: &Scale) -> Vec<String> {
    let (baseline, [warren, rabbitmq]) = (top + 16.0, row.values());
    let (title, figure) = (escape(&row.title), escape(&row.figure));
    let advantage = row.advantage().unwrap_or(1.0);
    let (origin, end) = (scale.x(1.0), scale.x(advantage));
    let (color, label_x, anchor) = if advantage < 1.0 {
        (BEHIND_COLOR, end - 4.0, "end")
    } else {
        (AHEAD_COLOR, end + 4.0, "start")
    };
    let (x, y, width) = (origin.min(end), top + 5.0, (end - origin).abs());
    vec![
        format!(
            r#"<text x="{MARGIN}" y="{baseline}">{title} <tspan {MUTED}>({figure})</tspan></text>"#
        ),
        text(VALUE_COLUMNS[0], baseline, "end", "", &warren),
        text(VALUE_COLUMNS[1], baseline, "end", "", &rabbitmq),
        format!(r#"<rect x="{x:.1}" y="{y}" width="{width:.1}" height="14" fill="{color}"/>"#),
        text(
            label_x,
            baseline,
            anchor,
            r#"font-weight="bold""#,
            &row.advantage_text(),
        ),
    ]
}

fn text(x: f64, y: f64, anchor: &str, attributes: &str, content: &str) -> String {
    let content = escape(content);
    format!(r#"<text x="{x:.1}" y="{y}" text-anchor="{anchor}" {attributes}>{content}</text>"#)
}

fn fill(color: &str) -> String {
    format!(r#"fill="{color}""#)
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::report::tests::sample;

    #[test]
    fn scale_covers_all_rows() {
        let scale = Scale::of(&sample().rows);
        assert_eq!([scale.x(0.25), scale.x(16.0)], [SCALE_LEFT, SCALE_RIGHT]);
        assert!(scale.ticks().any(|tick| tick == 1.0));
    }

    #[test]
    fn bar_of_a_higher_cost_extends_to_the_left() {
        let chart = svg(&sample());
        let bar =
            format!(r#"<rect x="670.0" y="125" width="91.7" height="14" fill="{BEHIND_COLOR}"/>"#);
        assert!(chart.contains(&bar), "{chart}");
        assert!(
            chart.contains("A &lt;b&gt;") && chart.contains(">failed<"),
            "{chart}"
        );
    }
}
