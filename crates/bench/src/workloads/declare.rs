//! `warren-bench declare`: measures the rate of queue and binding declarations, sequential and
//! pipelined.
//!
//! Each phase declares only new objects. The bindings go round-robin from one exchange to a few
//! queues, each with a distinct pattern. Everything is deleted at the end, even after an error.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use warren_amqp091_client::Connection;

use crate::cli::{DeclareOptions, Phase};
use crate::client::connection;
use crate::client::topology;
use crate::client::topology::{
    declare_exchange, pipeline, queue_arguments, write_bind, write_queue,
};
use crate::report::print_line;
use crate::verify::plan::binding;
use crate::workloads::load::unique_run_id;

/// The results of all phases.
#[derive(Debug)]
pub struct DeclareReport {
    phases: Vec<PhaseResult>,
}

/// The result of one phase.
#[derive(Clone, Copy, Debug)]
struct PhaseResult {
    phase: Phase,
    done: usize,
    took: Duration,
}

impl PhaseResult {
    fn per_second(&self) -> f64 {
        self.done as f64 / self.took.as_secs_f64().max(1e-9)
    }
}

impl DeclareReport {
    /// Returns the rate of the first phase, for single-phase workloads.
    pub fn first_per_second(&self) -> f64 {
        self.phases.first().map_or(0.0, PhaseResult::per_second)
    }

    /// Prints one line per phase, then one line of JSON.
    pub fn print(&self) {
        for measured in &self.phases {
            let (name, took) = (measured.phase.name(), measured.took.as_secs_f64());
            print_line(&format!(
                "{name:<20} {:>10.0}/s  ({} in {took:.2} s)",
                measured.per_second(),
                measured.done
            ));
        }
        print_line(&self.json().to_string());
    }

    fn json(&self) -> Value {
        let phases: serde_json::Map<String, Value> = self
            .phases
            .iter()
            .map(|measured| {
                let value = json!({
                    "per_second": measured.per_second().round(),
                    "count": measured.done,
                    "seconds": measured.took.as_secs_f64(),
                });
                (measured.phase.name().to_owned(), value)
            })
            .collect();
        json!({ "command": "declare", "phases": phases })
    }
}

/// Runs the selected phases.
///
/// # Errors
/// Fails if the broker is unreachable, rejects a command or times out.
pub fn run(options: &DeclareOptions) -> Result<DeclareReport> {
    let (unique, _) = unique_run_id();
    let mut declared = DeclaredObjects {
        prefix: format!("bench.{unique}"),
        queues: Vec::new(),
        exchange: String::new(),
    };
    let outcome = measure(options, &mut declared);
    let deleted = topology::delete(&options.urls.url, &declared.queues, &declared.exchange);
    let report = outcome?;
    deleted.context("failed to delete the declared queues and exchange")?;
    Ok(report)
}

/// The objects to delete at the end.
struct DeclaredObjects {
    prefix: String,
    queues: Vec<String>,
    exchange: String,
}

impl DeclaredObjects {
    /// Generates `count` queue names and returns their index range. They are recorded before being
    /// declared, so that cleanup also covers a failed phase.
    fn add_queues(&mut self, count: u32) -> std::ops::Range<usize> {
        let from = self.queues.len();
        let to = from + count as usize;
        self.queues
            .extend((from..to).map(|index| format!("{}.{index}", self.prefix)));
        from..to
    }
}

fn measure(options: &DeclareOptions, declared: &mut DeclaredObjects) -> Result<DeclareReport> {
    let mut connection = connection::open(
        options.urls.url.first().context("no --url")?,
        "warren-bench declare",
    )?;
    let mut report = DeclareReport { phases: Vec::new() };
    let mut targets = BindingTargets::default();
    for phase in Phase::ALL {
        if !options.phases.is_empty() && !options.phases.contains(&phase) {
            continue;
        }
        let measured = match phase {
            Phase::Queues => measure_queues(options, declared, &mut connection, 1),
            Phase::QueuesPipelined => {
                measure_queues(options, declared, &mut connection, options.window)
            }
            Phase::Bindings => {
                measure_bindings(options, declared, &mut connection, 1, &mut targets)
            }
            Phase::BindingsPipelined => measure_bindings(
                options,
                declared,
                &mut connection,
                options.window,
                &mut targets,
            ),
        };
        let (done, took) = measured.with_context(|| phase.name())?;
        report.phases.push(PhaseResult { phase, done, took });
    }
    connection.close()?;
    Ok(report)
}

fn measure_queues(
    options: &DeclareOptions,
    declared: &mut DeclaredObjects,
    connection: &mut Connection,
    window: u32,
) -> Result<(usize, Duration)> {
    let names = declared.add_queues(options.count);
    let names = &declared.queues[names];
    let arguments = queue_arguments(options.queue_type.as_deref(), None);
    timed_pipeline(
        options,
        connection,
        window,
        "queue.declare-ok",
        |index, out| write_queue(out, &names[index], !options.transient, &arguments),
    )
}

/// The destination queues of the binding phases, and the number of bindings allocated so far.
#[derive(Default)]
struct BindingTargets {
    queues: std::ops::Range<usize>,
    bindings: u32,
}

fn measure_bindings(
    options: &DeclareOptions,
    declared: &mut DeclaredObjects,
    connection: &mut Connection,
    window: u32,
    targets: &mut BindingTargets,
) -> Result<(usize, Duration)> {
    if targets.queues.is_empty() {
        declared.exchange.clone_from(&declared.prefix);
        declare_exchange(
            connection,
            &declared.exchange,
            options.exchange_type,
            !options.transient,
        )?;
        targets.queues = declared.add_queues(options.queues);
        let arguments = queue_arguments(options.queue_type.as_deref(), None);
        let names = &declared.queues[targets.queues.clone()];
        pipeline(
            connection,
            names.len(),
            options.window,
            Duration::from_secs(300),
            "queue.declare-ok",
            |index, out| write_queue(out, &names[index], !options.transient, &arguments),
        )?;
    }
    let first = targets.bindings;
    targets.bindings += options.count;
    let names = &declared.queues[targets.queues.clone()];
    timed_pipeline(
        options,
        connection,
        window,
        "queue.bind-ok",
        |index, out| {
            let binding = binding(
                options.exchange_type,
                first + u32::try_from(index)?,
                options.queues,
            );
            write_bind(
                out,
                &names[binding.queue as usize],
                &declared.exchange,
                &binding,
            )
        },
    )
}

fn timed_pipeline(
    options: &DeclareOptions,
    connection: &mut Connection,
    window: u32,
    reply: &'static str,
    write: impl FnMut(usize, &mut Vec<u8>) -> Result<()>,
) -> Result<(usize, Duration)> {
    let time_limit = Duration::from_secs(options.seconds.into());
    let start = Instant::now();
    let done = pipeline(
        connection,
        options.count as usize,
        window,
        time_limit,
        reply,
        write,
    )?;
    Ok((done, start.elapsed()))
}
