//! The values of one scrape. Each object's labels are stored once, whereas the text repeats them
//! for every metric.

use super::request::{Family, Scrape};
use crate::exposition::{Exposition, Labels};
use crate::metrics::{metric_type, waits};
use std::sync::Arc;
use warren_queue::WaitTimes;

/// Maximum number of samples in one chunk of the response.
const SAMPLES_PER_CHUNK: usize = 256;

/// A response before it is formatted.
pub(super) struct Report {
    pub(super) scrape: Arc<Scrape>,
    /// The series whose number does not depend on the number of objects.
    pub(super) head: Exposition,
    /// The number of objects over the limit.
    pub(super) left_out: usize,
    /// If requested, the virtual host, name and histogram of each open queue that has delivered.
    pub(super) waits: Option<Vec<(String, String, WaitTimes)>>,
    columns: Vec<Column>,
}

/// One metric, with a value for each object to which it applies.
struct Column {
    name: String,
    help: &'static str,
    labels: Arc<[Labels]>,
    values: Vec<Option<f64>>,
}

/// Adds the metrics of one kind of object to a report.
pub(super) struct Section<'a, T> {
    report: &'a mut Report,
    objects: &'a [T],
    labels: Arc<[Labels]>,
}

impl Report {
    pub(super) fn new(scrape: Scrape) -> Self {
        Self {
            scrape: Arc::new(scrape),
            head: Exposition::default(),
            left_out: 0,
            waits: None,
            columns: Vec::new(),
        }
    }

    /// Appends objects to `kept` up to the limit, and counts the rest.
    pub(super) fn keep<T>(&mut self, kept: &mut Vec<T>, objects: impl IntoIterator<Item = T>) {
        for object in objects {
            if kept.len() < self.scrape.limit {
                kept.push(object);
            } else {
                self.left_out += 1;
            }
        }
    }

    pub(super) fn section<'a, T>(
        &'a mut self,
        objects: &'a [T],
        labels_of: impl Fn(&T) -> Labels,
    ) -> Section<'a, T> {
        Section {
            report: self,
            objects,
            labels: objects.iter().map(labels_of).collect(),
        }
    }

    /// Formats the response lazily.
    pub(super) fn into_chunks(mut self) -> impl Iterator<Item = String> + Send {
        let help = "Objects omitted because of http.metrics_objects_max";
        self.head
            .gauge("warren_metrics_objects_left_out", help, self.left_out);
        // The family's header ends the head, and its series follow.
        let name = self.scrape.metric_name(waits::NAME);
        if self.waits.is_some() {
            self.head.family(&name, "histogram", waits::HELP);
        }
        let histograms = self
            .waits
            .into_iter()
            .flatten()
            .map(move |(vhost, queue, times)| {
                let (mut out, labels) = (
                    Exposition::default(),
                    [("vhost", &*vhost), ("queue", &queue)],
                );
                out.histogram(&name, &labels, &waits::in_seconds(&times));
                out.into_text()
            });
        let columns = self.columns.into_iter().flat_map(|column| {
            let starts = (0..column.values.len().max(1)).step_by(SAMPLES_PER_CHUNK);
            starts.map(move |start| column.chunk(start))
        });
        std::iter::once(self.head.into_text())
            .chain(histograms)
            .chain(columns)
    }
}

impl<T> Section<'_, T> {
    /// Adds an integer metric that every object has, if its family was requested.
    pub(super) fn add(
        &mut self,
        family: Family,
        name: &str,
        help: &'static str,
        value_of: impl Fn(&T) -> u64,
    ) {
        self.add_optional(family, name, help, |object| Some(value_of(object) as f64));
    }

    /// Like [`Self::add`], for any number. An object without a value gets no series.
    pub(super) fn add_optional(
        &mut self,
        family: Family,
        name: &str,
        help: &'static str,
        value_of: impl Fn(&T) -> Option<f64>,
    ) {
        if self.report.scrape.wants(family) {
            self.report.columns.push(Column {
                name: self.report.scrape.metric_name(name),
                help,
                labels: self.labels.clone(),
                values: self.objects.iter().map(value_of).collect(),
            });
        }
    }
}

impl Column {
    fn chunk(&self, start: usize) -> String {
        let mut out = Exposition::default();
        if start == 0 {
            out.family(&self.name, metric_type(&self.name), self.help);
        }
        let samples = self.labels[start..].iter().zip(&self.values[start..]);
        for (labels, value) in samples.take(SAMPLES_PER_CHUNK) {
            if let Some(value) = value {
                out.labelled_sample(&self.name, labels, value);
            }
        }
        out.into_text()
    }
}
