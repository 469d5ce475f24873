//! `warren-bench load`: runs one load test from start to finish.
//!
//! A test declares the topology, starts one thread per producer and consumer, and samples their
//! counters around the measured interval. It then waits for the remaining deliveries, verifies them
//! and deletes the topology, even after an error.

use std::iter::zip;
use std::process;
use std::slice;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, anyhow};

use crate::cli::LoadOptions;
use crate::client::connection;
use crate::client::consumer::{AckSettings, Consumer, ConsumerResult};
use crate::client::producer::{Producer, ProducerResult, ProducerSettings};
use crate::client::publish_ring::{MessageShape, PublishRing};
use crate::client::topology;
use crate::report::cpu::CpuMeter;
use crate::report::histogram::Histogram;
use crate::report::meter::{Meter, MeterSample, sum};
use crate::report::{LoadReport, RunTotals};
use crate::verify::checker::{DeliveryChecker, SentStream};
use crate::verify::plan::Plan;
use crate::verify::stamp::Stamp;

/// Interval at which a test checks whether the producers have finished.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Time without a delivery after which no more are expected. A sixth of `--drain` applies if it is
/// longer, so that the stall of an overloaded broker is not reported as a loss.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Default backlog limits, in deliveries and in body bytes.
const BACKLOG: u64 = 200_000;
const BACKLOG_BYTES: u64 = 64 << 20;
/// Default publish limits without consumers, in messages and in body bytes.
const UNCONSUMED: u64 = 5_000_000;
const UNCONSUMED_BYTES: u64 = 1 << 30;

/// Runs the load test.
///
/// # Errors
/// Fails if the test cannot start. Later errors are recorded in the report.
pub fn run(options: &LoadOptions) -> Result<LoadReport> {
    let mut reports = run_together(slice::from_ref(options))?;
    reports.pop().context("expected a report")
}

/// Runs load tests at the same time, each with its own topology and connections. Publishing starts
/// when all clients have connected. Returns a report for each test.
///
/// # Errors
/// Fails if a test cannot start. Later errors are recorded in the reports.
pub fn run_together(tests: &[LoadOptions]) -> Result<Vec<LoadReport>> {
    let plans = tests.iter().map(new_plan).collect::<Result<Vec<_>>>()?;
    let outcome = connect_and_drive(tests, &plans);
    let deletions: Vec<_> = zip(tests, &plans)
        .map(|(options, plan)| topology::delete(&options.urls.url, &plan.queues, &plan.exchange))
        .collect();
    let mut reports = outcome?;
    for (report, deleted) in zip(&mut reports, deletions) {
        if let Err(error) = deleted {
            report
                .outcome
                .errors
                .push(format!("failed to delete the queues: {error:#}"));
        }
    }
    Ok(reports)
}

fn new_plan(options: &LoadOptions) -> Result<Arc<Plan>> {
    let first = options.urls.url.first().context("no --url")?;
    if let Some(exchange) = &options.exchange {
        topology::ensure_exchange_absent(first, exchange)?;
    }
    let (unique, run) = unique_run_id();
    Ok(Arc::new(Plan::new(options, &unique, run)))
}

/// Returns a name suffix and a run id that are unlikely to collide with another run's. Both are
/// derived from the clock and the process id.
pub fn unique_run_id() -> (String, u16) {
    let nanoseconds = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_nanos() as u64);
    let mixed = (nanoseconds ^ u64::from(process::id()) << 40).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (
        format!("{:x}.{nanoseconds:x}", process::id()),
        (mixed >> 48) as u16,
    )
}

fn connect_and_drive(tests: &[LoadOptions], plans: &[Arc<Plan>]) -> Result<Vec<LoadReport>> {
    let clients = zip(tests, plans)
        .map(|(options, plan)| declare_and_connect(options, plan))
        .collect::<Result<Vec<_>>>()?;
    thread::scope(|scope| {
        let running: Vec<_> = zip(zip(tests, plans), clients)
            .map(|((options, plan), (producers, consumers))| {
                scope.spawn(move || drive(options, plan, producers, consumers))
            })
            .collect();
        running
            .into_iter()
            .map(|test| test.join().map_err(|_| anyhow!("a load test panicked"))?)
            .collect()
    })
}

fn declare_and_connect(
    options: &LoadOptions,
    plan: &Arc<Plan>,
) -> Result<(Vec<Producer>, Vec<Consumer>)> {
    // Connections are assigned to the brokers round-robin: first the one that declares, then the
    // consumers, then the producers.
    let mut targets = options.urls.url.iter().cycle().zip(0..);
    let mut connect = || {
        let (target, index) = targets.next().context("no --url")?;
        connection::open(target, &format!("warren-bench {index}"))
    };
    let mut control = connect()?;
    topology::declare(&mut control, plan, options).context("failed to declare the topology")?;
    control.close()?;
    let consumers = (0..usize::from(options.consumers))
        .map(|index| {
            let acks = AckSettings {
                prefetch: options.prefetch,
                multiple: options.multi_ack,
            };
            Consumer::open(
                connect()?,
                plan,
                options.size,
                index,
                usize::from(options.consumers),
                acks,
            )
        })
        .collect::<Result<Vec<_>>>()?;
    let producers = (0..options.producers)
        .map(|stream| {
            let connection = connect()?;
            let shape = MessageShape {
                size: options.size,
                persistent: !options.transient,
                frame_max: connection.frame_max,
            };
            Producer::open(
                connection,
                PublishRing::new(plan, shape)?,
                producer_settings(options, plan, stream),
            )
        })
        .collect::<Result<Vec<_>>>()?;
    Ok((producers, consumers))
}

/// Computes one producer's settings, including its share of the rate and the message count.
fn producer_settings(options: &LoadOptions, plan: &Plan, stream: u16) -> ProducerSettings {
    let producers = u64::from(options.producers);
    let size = u64::from(options.size);
    let messages = match (options.messages, options.consumers) {
        (Some(messages), _) => messages,
        (None, 0) => UNCONSUMED.min(UNCONSUMED_BYTES / size),
        (None, _) => u64::MAX,
    };
    let backlog = match options.consumers {
        0 => 0,
        _ => options
            .backlog
            .unwrap_or_else(|| BACKLOG.min(BACKLOG_BYTES / size).max(100)),
    };
    ProducerSettings {
        stamp: Stamp {
            run: plan.run,
            stream,
            sent_us: 0,
            seq: 0,
        },
        window: u64::from(options.confirm),
        rate: options
            .rate
            .map(|rate| f64::from(rate) / f64::from(options.producers)),
        limit: messages / producers + u64::from(u64::from(stream) < messages % producers),
        backlog,
        deliveries_per_message: plan.deliveries_per_message(),
    }
}

fn drive(
    options: &LoadOptions,
    plan: &Arc<Plan>,
    producers: Vec<Producer>,
    consumers: Vec<Consumer>,
) -> Result<LoadReport> {
    // With `--messages` the whole run is measured, so there is no warm-up.
    let warmup = Duration::from_secs(if options.messages.is_some() {
        0
    } else {
        options.warmup.into()
    });
    let measured = Duration::from_secs(options.seconds.into());
    let drain = Duration::from_secs(options.drain.into());
    let meter = Arc::new(Meter::start(
        producers.len(),
        consumers.len(),
        warmup + measured + drain,
    ));
    let consuming: Vec<_> = consumers
        .into_iter()
        .map(|consumer| spawn(&meter, move |meter| consumer.run(meter)))
        .collect();
    let publishing: Vec<_> = producers
        .into_iter()
        .map(|producer| spawn(&meter, move |meter| producer.run(meter)))
        .collect();

    let all_sent = || publishing.iter().all(JoinHandle::is_finished);
    let mut from = meter.sample();
    if wait(warmup, &all_sent) {
        from = meter.sample();
    }
    meter.set_recording(true);
    let cpu = (!options.pids.is_empty()).then(|| CpuMeter::start(&options.pids));
    let drained_early = !wait(
        warmup + measured - meter.elapsed().min(warmup + measured),
        &all_sent,
    );
    let mut to = meter.sample();
    let cpu_cores = cpu.map(|cpu| cpu?.cores()).transpose();
    meter.stop_publishing();
    let produced = publishing
        .into_iter()
        .map(join)
        .collect::<Result<Vec<_>>>()?;
    let expected =
        produced.iter().map(|produced| produced.sent).sum::<u64>() * plan.deliveries_per_message();
    let idle_timeout = MIN_IDLE_TIMEOUT.max(drain / 6);
    let drained = drain_consumers(&meter, expected, idle_timeout, !consuming.is_empty());
    if drained_early {
        // The producers finished early, so the measured interval ends at the last delivery.
        to = MeterSample {
            at: drained.last,
            ..meter.sample()
        };
    }
    meter.set_recording(false);
    meter.stop_consuming();
    let consumed = consuming
        .into_iter()
        .map(join)
        .collect::<Result<Vec<_>>>()?;
    let outcome = build_outcome(options, plan, produced, consumed, drained.complete);
    Ok(LoadReport {
        options: options.clone(),
        routes: plan.routes.len(),
        from,
        to,
        cpu_cores: cpu_cores?,
        outcome,
    })
}

fn spawn<T: Send + 'static>(
    meter: &Arc<Meter>,
    work: impl FnOnce(&Meter) -> T + Send + 'static,
) -> JoinHandle<T> {
    let meter = Arc::clone(meter);
    thread::spawn(move || work(&meter))
}

fn join<T>(thread: JoinHandle<T>) -> Result<T> {
    thread
        .join()
        .map_err(|_| anyhow!("a benchmark thread panicked"))
}

/// Waits for `time`. Returns false if the producers finish first.
fn wait(time: Duration, all_sent: &impl Fn() -> bool) -> bool {
    let end = Instant::now() + time;
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        if all_sent() {
            return false;
        }
        thread::sleep(left.min(POLL_INTERVAL));
    }
    true
}

/// Result of waiting for the remaining deliveries.
struct DrainResult {
    /// Whether all deliveries arrived or the consumers went idle. If so, any missing message is
    /// lost.
    complete: bool,
    /// Time of the last delivery.
    last: Instant,
}

fn drain_consumers(
    meter: &Meter,
    expected: u64,
    idle_timeout: Duration,
    has_consumers: bool,
) -> DrainResult {
    let mut last = Instant::now();
    let mut received = sum(&meter.received);
    if !has_consumers {
        return DrainResult {
            complete: false,
            last,
        };
    }
    loop {
        if sum(&meter.distinct) >= expected {
            return DrainResult {
                complete: true,
                last,
            };
        }
        let now = sum(&meter.received);
        if now != received {
            (received, last) = (now, Instant::now());
        } else if last.elapsed() >= idle_timeout {
            return DrainResult {
                complete: true,
                last,
            };
        } else if meter.is_past_deadline() {
            return DrainResult {
                complete: false,
                last,
            };
        }
        thread::sleep(Duration::from_millis(1));
    }
}

fn build_outcome(
    options: &LoadOptions,
    plan: &Arc<Plan>,
    produced: Vec<ProducerResult>,
    consumed: Vec<ConsumerResult>,
    drained: bool,
) -> RunTotals {
    let mut errors = Vec::new();
    let (mut latency, mut confirm_latency) = (Histogram::default(), Histogram::default());
    let mut received = DeliveryChecker::new(Arc::clone(plan), options.size);
    let mut consumers_failed = false;
    for (index, consumer) in consumed.iter().enumerate() {
        received.merge(&consumer.received);
        latency.merge(&consumer.latency);
        if let Some(error) = &consumer.error {
            consumers_failed = true;
            errors.push(format!("consumer {index}: {error:#}"));
        }
    }
    let (mut sent, mut confirmed, mut refused) = (0, 0, 0);
    for (index, producer) in produced.iter().enumerate() {
        sent += producer.sent;
        if let Some(confirms) = &producer.confirms {
            confirmed += confirms.acked();
            refused += confirms.nacked();
            confirm_latency.merge(confirms.latency());
        }
        if let Some(error) = &producer.error {
            errors.push(format!("producer {index}: {error:#}"));
        }
    }
    let streams: Vec<SentStream<'_>> = produced
        .iter()
        .map(|producer| SentStream {
            count: producer.sent,
            confirms: producer.confirms.as_ref(),
        })
        .collect();
    let verdict = (options.consumers > 0).then(|| received.verify(&streams));
    if options.consumers > 0 && !drained && !consumers_failed {
        errors.push(format!(
            "deliveries were still arriving after {} s; increase --drain",
            options.drain
        ));
    }
    // A failed consumer may have left messages in its queues, so missing messages are not
    // necessarily lost.
    RunTotals {
        sent,
        confirmed,
        refused,
        failed_producers: produced.iter().filter(|one| one.error.is_some()).count(),
        verdict,
        conclusive: drained && !consumers_failed,
        latency,
        confirm_latency,
        errors,
    }
}
