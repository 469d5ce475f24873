//! Writes the Prometheus text exposition format: metric families, each with a type, a help text and
//! samples.

use axum::http::header;
use axum::response::{IntoResponse, Response};
use std::fmt::Write;
use warren_node::Latency;

pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The body of a metrics response, built one family at a time.
#[derive(Default)]
pub(crate) struct Exposition(String);

impl Exposition {
    /// Starts a metric family.
    pub(crate) fn family(&mut self, name: &str, kind: &str, help: &str) {
        // Writing to a string cannot fail.
        let _ = write!(self.0, "# TYPE {name} {kind}\n# HELP {name} {help}\n");
    }

    pub(crate) fn sample(
        &mut self,
        name: &str,
        labels: &[(&str, &str)],
        value: impl std::fmt::Display,
    ) {
        self.labelled_sample(name, &Labels::new(labels), value);
    }

    pub(crate) fn labelled_sample(
        &mut self,
        name: &str,
        labels: &Labels,
        value: impl std::fmt::Display,
    ) {
        let _ = writeln!(self.0, "{name}{} {value}", labels.0);
    }

    /// Appends the metrics of `other` for which `rename` returns a name.
    pub(crate) fn copy_from(&mut self, other: &Self, rename: impl Fn(&str) -> Option<String>) {
        for line in other.0.lines() {
            // `# TYPE ` and `# HELP ` have the same length.
            let name_at = if line.starts_with('#') {
                "# TYPE ".len()
            } else {
                0
            };
            let (comment, line) = line.split_at(name_at);
            let (name, rest) = line.split_at(line.find([' ', '{']).unwrap_or(0));
            if let Some(name) = rename(name) {
                let _ = writeln!(self.0, "{comment}{name}{rest}");
            }
        }
    }

    pub(crate) fn into_text(self) -> String {
        self.0
    }

    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: impl std::fmt::Display) {
        self.family(name, "gauge", help);
        self.sample(name, &[], value);
    }

    pub(crate) fn counter(&mut self, name: &str, help: &str, value: impl std::fmt::Display) {
        self.family(name, "counter", help);
        self.sample(name, &[], value);
    }

    /// Writes one series of a histogram family.
    pub(crate) fn histogram(&mut self, name: &str, labels: &[(&str, &str)], latency: &Latency) {
        let bucket = format!("{name}_bucket");
        let bounds = latency
            .buckets
            .iter()
            .map(|(bound, count)| (bound.to_string(), *count));
        for (bound, count) in bounds.chain([("+Inf".to_owned(), latency.count)]) {
            self.sample(&bucket, &[labels, &[("le", &bound)]].concat(), count);
        }
        self.sample(&format!("{name}_sum"), labels, latency.sum);
        self.sample(&format!("{name}_count"), labels, latency.count);
    }
}

impl IntoResponse for Exposition {
    fn into_response(self) -> Response {
        ([(header::CONTENT_TYPE, CONTENT_TYPE)], self.0).into_response()
    }
}

/// The labels of a series, formatted and escaped.
#[derive(Clone)]
pub(crate) struct Labels(Box<str>);

impl Labels {
    pub(crate) fn new(labels: &[(&str, &str)]) -> Self {
        let mut text = String::new();
        for (label, value) in labels {
            let opening = if text.is_empty() { '{' } else { ',' };
            let _ = write!(text, "{opening}{label}=\"{}\"", escape_label_value(value));
        }
        if !labels.is_empty() {
            text.push('}');
        }
        Self(text.into())
    }
}

fn escape_label_value(text: &str) -> String {
    text.replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_use_prometheus_text_format() {
        let mut out = Exposition::default();
        out.gauge("a", "What it is", 1.5);
        out.family("b", "counter", "Other");
        out.sample("b", &[("x", "a\"b\\c\nd"), ("y", "")], 7);
        let latency = Latency {
            buckets: vec![(0.0005, 1), (5.0, 2)],
            count: 3,
            sum: 7.25,
            last: 7.0,
        };
        let mut times = Exposition::default();
        times.histogram("t", &[("group", "g")], &latency);
        assert_eq!(
            times.0,
            "t_bucket{group=\"g\",le=\"0.0005\"} 1\nt_bucket{group=\"g\",le=\"5\"} 2\nt_bucket{group=\"g\",le=\"+Inf\"} 3\nt_sum{group=\"g\"} 7.25\nt_count{group=\"g\"} 3\n"
        );
        assert_eq!(
            out.0,
            "# TYPE a gauge\n# HELP a What it is\na 1.5\n# TYPE b counter\n# HELP b Other\nb{x=\"a\\\"b\\\\c\\nd\",y=\"\"} 7\n"
        );
    }
}
