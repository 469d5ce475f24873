//! The results of a comparison, and their table in Markdown.

use std::iter::zip;

use serde_json::Value;

/// The results of `warren-bench compare`, whose base is RabbitMQ.
#[derive(Debug)]
pub struct Report {
    /// RabbitMQ's name and version.
    pub rabbitmq: String,
    /// A description of the run and the machine.
    pub conditions: String,
    pub rows: Vec<Row>,
}

/// One figure of a workload. A broker whose runs all failed has no value.
#[derive(Debug)]
pub struct Row {
    pub title: String,
    /// The figure's name and unit.
    pub figure: String,
    pub less_is_better: bool,
    /// Whether the values are counts, which are printed exactly and have no advantage.
    pub is_count: bool,
    pub warren: Option<f64>,
    pub rabbitmq: Option<f64>,
    /// Warren's and RabbitMQ's value in each round. It is empty if a run failed, because the others
    /// then cannot be paired.
    rounds: Vec<(f64, f64)>,
}

impl Report {
    /// Parses the line of JSON that `warren-bench compare` prints.
    pub fn parse(json: &str, conditions: String) -> Option<Self> {
        let results: Value = serde_json::from_str(json).ok()?;
        let row = |row: &Value| {
            let runs = |side: &str| serde_json::from_value::<Vec<f64>>(row[side].clone()).ok();
            let rounds = match runs("other_runs").zip(runs("base_runs")) {
                Some((ours, theirs)) if ours.len() == theirs.len() => zip(ours, theirs).collect(),
                _ => Vec::new(),
            };
            Some(Row {
                title: row["title"].as_str()?.to_owned(),
                figure: row["figure"].as_str()?.to_owned(),
                less_is_better: row["less_is_better"].as_bool()?,
                is_count: row["is_count"] == true,
                warren: row["other"].as_f64(),
                rabbitmq: row["base"].as_f64(),
                rounds,
            })
        };
        Some(Self {
            rabbitmq: results["base"].as_str()?.to_owned(),
            conditions,
            rows: results["rows"]
                .as_array()?
                .iter()
                .map(row)
                .collect::<Option<_>>()?,
        })
    }

    /// Returns the table for the manual.
    pub fn markdown(&self) -> String {
        let mut text = format!(
            "| Workload | Figure | Warren | {} | Advantage | Range |\n|---|---|---|---|---|---|\n",
            self.rabbitmq
        );
        for row in &self.rows {
            let ([warren, rabbitmq], advantage) = (row.values(), row.advantage_text());
            text += &format!(
                "| {} | {} | {warren} | {rabbitmq} | {advantage} | {} |\n",
                row.title,
                row.figure,
                row.range_text()
            );
        }
        text + "\nThe figures are medians, except for totals. An advantage above 1 means that Warren is ahead: it is Warren's rate\n\
                divided by the other broker's, or that broker's latency or CPU use divided by Warren's.\n\
                The range is from the lowest to the highest advantage in a round.\n"
            + &self.conditions
            + "\n"
    }
}

impl Row {
    /// Returns how many times better Warren's value is, if both values are positive and not counts.
    pub fn advantage(&self) -> Option<f64> {
        self.advantage_of(self.warren?, self.rabbitmq?)
    }

    fn advantage_of(&self, warren: f64, rabbitmq: f64) -> Option<f64> {
        let ratio = if self.less_is_better {
            rabbitmq / warren
        } else {
            warren / rabbitmq
        };
        (warren > 0.0 && rabbitmq > 0.0 && !self.is_count).then_some(ratio)
    }

    /// Formats the lowest and the highest advantage in a round.
    fn range_text(&self) -> String {
        let rounds = self.rounds.iter();
        let advantages = rounds.filter_map(|&(ours, theirs)| self.advantage_of(ours, theirs));
        let low = advantages.clone().reduce(f64::min);
        match low.zip(advantages.reduce(f64::max)) {
            Some((low, high)) => format!("{} to {}", significant(low, 2), significant(high, 2)),
            None => "n/a".to_owned(),
        }
    }

    /// Formats [`Self::advantage`].
    pub fn advantage_text(&self) -> String {
        self.advantage().map_or("n/a".to_owned(), |times| {
            format!("{}×", significant(times, 2))
        })
    }

    /// Formats Warren's value and RabbitMQ's.
    pub fn values(&self) -> [String; 2] {
        [self.warren, self.rabbitmq].map(|value| match value {
            None => "failed".to_owned(),
            Some(count) if self.is_count => count.to_string(),
            Some(value) => significant(value, 3),
        })
    }
}

/// Formats a value with this many significant digits, and commas between thousands.
fn significant(value: f64, digits: i32) -> String {
    if value <= 0.0 {
        return "0".to_owned();
    }
    let last_place = |value: f64| value.log10().floor() as i32 + 1 - digits;
    let step = 10f64.powi(last_place(value));
    let rounded = (value / step).round() * step;
    let decimals = usize::try_from(-last_place(rounded)).unwrap_or(0);
    let mut text = format!("{rounded:.decimals$}");
    let mut end = text.find('.').unwrap_or(text.len());
    while end > 3 {
        end -= 3;
        text.insert(end, ',');
    }
    text
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns a report in which Warren is ahead, behind, and without a result.
    pub fn sample() -> Report {
        let json = r#"{"base": "RabbitMQ 4", "rows": [
            {"title": "A <b>", "figure": "confirms/s", "less_is_better": false, "base": 8951.2, "other": 105432.0,
             "base_runs": [8951.2, 10000, 8000], "other_runs": [105432.0, 90000, 120000]},
            {"title": "Idle", "figure": "CPU, cores", "less_is_better": true, "base": 0.025, "other": 0.1,
             "base_runs": [0.02, 0.03], "other_runs": [0.1, 0.1]},
            {"title": "Broken", "figure": "calls/s", "less_is_better": false, "base": 10, "other": null,
             "base_runs": [10], "other_runs": []}]}"#;
        Report::parse(json, "Two cores.".to_owned()).expect("the sample should parse")
    }

    #[test]
    fn table_keeps_rows_where_warren_is_behind_or_failed() {
        let table = sample().markdown();
        let rows: Vec<&str> = table.lines().skip(2).take(3).collect();
        let expected = [
            "| A <b> | confirms/s | 105,000 | 8,950 | 12× | 9.0 to 15 |",
            "| Idle | CPU, cores | 0.100 | 0.0250 | 0.25× | 0.20 to 0.30 |",
            "| Broken | calls/s | failed | 10.0 | n/a | n/a |",
        ];
        assert_eq!(rows, expected);
    }

    #[test]
    fn counts_are_exact_and_have_no_advantage() {
        let json = r#"{"base": "RabbitMQ 4", "rows": [{"title": "A", "figure": "total nacks",
            "less_is_better": false, "is_count": true, "base": 4.0, "other": 1234.0}]}"#;
        let report = Report::parse(json, String::new()).expect("the sample should parse");
        let table = report.markdown();
        assert!(table.contains("| 1234 | 4 | n/a |"), "{table}");
    }

    #[test]
    fn rounding_may_add_a_digit() {
        assert_eq!(significant(9.96, 2), "10");
        assert_eq!(significant(999_600.0, 3), "1,000,000");
    }
}
