//! Runs the `routing_tests` of a definitions file.
//!
//! The tests see only the file's objects and the built-in exchanges, so their result is the same on
//! any cluster and without one. Messages take the code path of a publish. Where an exchange chooses at
//! random, a test expects every queue that the exchange can choose. In an export, a test may also
//! ignore all temporary queues of clients.
//!
//! Cost: that of an import, plus one route per test. An explanation visits every binding of the
//! exchanges on the route, so only the first failures get one.

#[cfg(test)]
mod tests;
mod topology;

use crate::explanation::{describe_step, format_refusal, properties_with};
use crate::names::{check_name, exchange_name};
use crate::{Fields, Invalid};
use serde::Serialize;
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use topology::Topology;
use warren_api_types::routing::Step;
use warren_routing::plan::RoutingForecast;
use warren_routing::{Publish, Route, RouteError, cc_keys};

/// The list that holds the tests.
pub const LIST: &str = "routing_tests";
const FIELDS: [&str; 6] = [
    "name",
    "vhost",
    "exchange",
    "routing_key",
    "headers",
    "queues",
];
const EXPLAINED_FAILURES_MAX: usize = 100;
/// The number of explained bindings after which further failures get no explanation.
const EXPLAINED_BINDINGS_MAX: usize = 100_000;

/// The results of a file's tests.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The number of tests that passed.
    pub passed: usize,
    /// The tests that failed.
    pub failures: Vec<Failure>,
    /// The bindings that were left out, because the file lacks their source or destination.
    pub skipped_bindings: Vec<String>,
}

/// A test whose message did not reach exactly the expected queues.
#[derive(Debug, Serialize)]
pub struct Failure {
    /// The test's place in the file, such as `routing_tests[2]`.
    pub entry: String,
    /// The test's name, if it has one.
    pub name: Option<String>,
    /// The virtual host.
    pub vhost: String,
    /// The exchange to which the message is published.
    pub exchange: String,
    /// The message's routing key.
    pub routing_key: String,
    /// The expected queues that the message does not reach.
    pub missing: Vec<String>,
    /// The queues that the message reaches although the test does not list them.
    pub unexpected: Vec<String>,
    /// The AMQP error with which the publish is refused.
    pub error: Option<String>,
    /// The exchanges that the message passes. Empty for all but the first failures.
    pub steps: Vec<Step>,
}

/// Returns the number of tests in `file`. It stops at the first failure and explains nothing, because
/// a report can be many times larger than the file.
///
/// # Errors
/// If a test fails, or [`run`] fails.
pub fn check(file: &Map<String, Value>, vhost: Option<&str>) -> Result<usize, Invalid> {
    let tests = entries(file, LIST)?;
    if tests.is_empty() {
        return Ok(0);
    }
    let topology = Topology::new(file, vhost)?;
    for_each_entry(tests, LIST, |position, fields| {
        let test = Test::parse(&topology.default_vhost, fields)?;
        match test.run(&topology, position, false)? {
            Some(failure) => Err(Invalid::new(format!(
                "the test failed: {}",
                failure.reason()
            ))),
            None => Ok(()),
        }
    })?;
    Ok(tests.len())
}

/// Runs `tests` on the objects in `file`. Entries that name no virtual host belong to `vhost`.
///
/// # Errors
/// If there are tests, and a test, exchange, queue, binding or policy is invalid.
pub fn run(
    file: &Map<String, Value>,
    tests: &[Value],
    vhost: Option<&str>,
) -> Result<Report, Invalid> {
    let mut report = Report::default();
    if tests.is_empty() {
        return Ok(report);
    }
    let mut explained_bindings = 0;
    let topology = Topology::new(file, vhost)?;
    for_each_entry(tests, LIST, |position, fields| {
        let test = Test::parse(&topology.default_vhost, fields)?;
        let explains = report.failures.len() < EXPLAINED_FAILURES_MAX
            && explained_bindings < EXPLAINED_BINDINGS_MAX;
        match test.run(&topology, position, explains)? {
            Some(failure) => {
                for step in &failure.steps {
                    explained_bindings += step.bindings.len();
                }
                report.failures.push(failure);
            }
            None => report.passed += 1,
        }
        Ok(())
    })?;
    report.skipped_bindings = topology.skipped_bindings;
    Ok(report)
}

fn entries<'a>(file: &'a Map<String, Value>, list: &str) -> Result<&'a [Value], Invalid> {
    match file.get(list) {
        None | Some(Value::Null) => Ok(&[]),
        Some(Value::Array(entries)) => Ok(entries),
        Some(_) => Err(Invalid::new(format!("{list} must be a list"))),
    }
}

/// Visits the entries of `list` with their positions. An error names its entry.
fn for_each_entry(
    entries: &[Value],
    list: &str,
    mut visit: impl FnMut(usize, Fields<'_>) -> Result<(), Invalid>,
) -> Result<(), Invalid> {
    for (position, entry) in entries.iter().enumerate() {
        let visited = match entry.as_object() {
            Some(fields) => visit(position, Fields(fields)),
            None => Err(Invalid::new(format!("must be an object, not {entry}"))),
        };
        visited.map_err(|error| Invalid::new(format!("{list}[{position}]: {error}")))?;
    }
    Ok(())
}

struct Test<'a> {
    name: Option<&'a str>,
    vhost: &'a str,
    exchange: &'a str,
    routing_key: &'a str,
    headers: Vec<u8>,
    queues: BTreeSet<&'a str>,
}

impl<'a> Test<'a> {
    fn parse(default_vhost: &'a str, fields: Fields<'a>) -> Result<Self, Invalid> {
        // With a misspelled field, the test would pass for another message than its author's.
        if let Some(unknown) = fields.0.keys().find(|key| !FIELDS.contains(&key.as_str())) {
            let known = FIELDS.join(", ");
            return Err(Invalid::new(format!(
                "unknown field '{unknown}'; a test has {known}"
            )));
        }
        let routing_key = match fields.0.get("routing_key") {
            Some(_) => fields.required_str("routing_key")?,
            None => "",
        };
        check_name("routing key", routing_key)?;
        let queues = fields.0.get("queues").and_then(Value::as_array);
        let queues = queues.and_then(|names| names.iter().map(Value::as_str).collect());
        Ok(Self {
            name: fields.optional_str("name")?,
            vhost: fields.optional_str("vhost")?.unwrap_or(default_vhost),
            exchange: exchange_name(fields.required_str("exchange")?),
            routing_key,
            headers: fields.table("headers")?,
            queues: queues.ok_or_else(|| {
                Invalid::new("queues must be a list of names, or [] for an unroutable message")
            })?,
        })
    }

    fn run(
        &self,
        topology: &Topology,
        position: usize,
        explains: bool,
    ) -> Result<Option<Failure>, Invalid> {
        let headers = warren_amqp091::Table::parse(&self.headers).unwrap_or_default();
        let cc = cc_keys::from_headers(headers).map_err(|refusal| Invalid::new(refusal.text))?;
        let keys = std::iter::once(self.routing_key.as_bytes()).chain(cc_keys::keys(&cc));
        let publish = Publish {
            vhost: self.vhost,
            exchange: self.exchange.as_bytes(),
            routing_keys: &Vec::from_iter(keys),
            mqtt_topic: None,
            properties: &properties_with(&self.headers),
        };
        let (reached, error) = route(&topology.routing, &publish);
        let passes_in = |routing| route(routing, &publish).0 == self.queues;
        if error.is_none()
            && (reached == self.queues || topology.permanent.as_ref().is_some_and(passes_in))
        {
            return Ok(None);
        }
        let steps = explains.then(|| topology.routing.table().explain(&publish).steps);
        Ok(Some(Failure {
            entry: format!("{LIST}[{position}]"),
            name: self.name.map(str::to_owned),
            vhost: self.vhost.to_owned(),
            exchange: self.exchange.to_owned(),
            routing_key: self.routing_key.to_owned(),
            missing: self
                .queues
                .difference(&reached)
                .map(|name| (*name).to_owned())
                .collect(),
            unexpected: reached
                .difference(&self.queues)
                .map(|name| (*name).to_owned())
                .collect(),
            error: error.map(|error| format_refusal(&error.refusal())),
            steps: steps.into_iter().flatten().map(describe_step).collect(),
        }))
    }
}

fn route<'a>(
    routing: &'a RoutingForecast,
    publish: &Publish<'_>,
) -> (BTreeSet<&'a str>, Option<RouteError>) {
    let mut route = Route::of_all_candidates();
    let error = routing.table().route(publish, &mut route).err();
    (routing.queue_names(&route).collect(), error)
}

impl Report {
    /// States how many tests failed, or that all passed.
    pub fn summary(&self) -> String {
        let total = self.passed + self.failures.len();
        let tests = format!("{total} routing test{}", if total == 1 { "" } else { "s" });
        match self.failures.len() {
            0 => format!("{tests} passed"),
            failed => format!("{failed} of {tests} failed"),
        }
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.entry)?;
        if let Some(name) = &self.name {
            write!(out, " '{name}'")?;
        }
        write!(out, ": {}", self.reason())
    }
}

impl Failure {
    fn reason(&self) -> String {
        if let Some(error) = &self.error {
            return format!("the publish is refused: {error}");
        }
        let parts = [
            ("does not reach", &self.missing),
            ("unexpectedly reaches", &self.unexpected),
        ];
        let parts = parts
            .iter()
            .filter(|(_, queues)| !queues.is_empty())
            .map(|(verb, queues)| format!("{verb} '{}'", queues.join("', '")));
        format!("the message {}", Vec::from_iter(parts).join(", and "))
    }
}
