//! `warren-bench overload`: measures a broker at multiples of the load that saturates it.
//!
//! The load is a number of publishers, each with a fixed confirm window. A target rate would not
//! work: once a broker applies backpressure, it sees no difference between two rates above its own.
//!
//! Each step is a pair of [`load`] tests that run together: the publishers with their consumers,
//! and a light client. Both end with a drain that must deliver every confirmed message. A run has
//! at most ten steps, which are logged to standard error.

use std::fmt;

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, Parser as _};
use serde_json::{Map, Value};

use super::Figure::{
    self, AtLoad, Confirms, FailedConnections, LatencyMedian, LatencyP99, Nacks, PercentOfPeak,
    SaturatingPublishers,
};
use super::load;
use crate::cli::{Cli, Command, LoadOptions, Urls};
use crate::report::{LoadReport, print_line};

/// The multiples of the saturating load that are reported.
const MULTIPLES: [u16; 3] = [1, 2, 10];
/// More publishers count as an improvement if they multiply the throughput by more than this.
const MIN_GAIN: f64 = 1.1;
/// The search ends here, so that ten times as many connections fit the usual limit of open files.
const MAX_SATURATING_PUBLISHERS: u16 = 64;
/// The maximum unconfirmed messages of each publisher.
const WINDOW: u32 = 500;
/// The limit of [`window_seconds`].
const MAX_WINDOW_SECONDS: u32 = 30;

/// The options of both load tests. With six queues, the result depends less on where one is placed.
const COMMON_OPTIONS: &str = "--queue-type quorum --leader-locator balanced --queues 6 --size 1024 \
                              --multi-ack --drain 180";
/// The backlog limit bounds disk use. It exceeds the sum of all confirm windows.
const HEAVY_OPTIONS: &str = "--consumers 6 --backlog 1000000";
/// The window never fills, so the client keeps publishing during a stall and measures all of it.
const LIGHT_OPTIONS: &str = "--confirm 100000 --rate 20";

/// The figures of a run.
pub const FIGURES: &[Figure] = &[
    SaturatingPublishers,
    AtLoad(1, &Confirms),
    AtLoad(2, &Confirms),
    AtLoad(10, &Confirms),
    AtLoad(10, &PercentOfPeak),
    AtLoad(1, &LatencyMedian),
    AtLoad(2, &LatencyMedian),
    AtLoad(10, &LatencyMedian),
    AtLoad(1, &LatencyP99),
    AtLoad(2, &LatencyP99),
    AtLoad(10, &LatencyP99),
    Nacks,
    FailedConnections,
];

/// Arguments of `warren-bench overload`.
#[derive(Debug, Clone, Args)]
pub struct OverloadOptions {
    /// The brokers.
    #[command(flatten)]
    pub urls: Urls,
    /// Duration of the measurement at each load.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
    /// Warm-up time before each measurement.
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=600))]
    pub warmup: u32,
}

/// The error for confirmed messages that a complete drain did not deliver.
#[derive(Debug)]
pub struct MessagesLost(u64);

impl fmt::Display for MessagesLost {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} confirmed messages lost", self.0)
    }
}

impl std::error::Error for MessagesLost {}

/// The result of one step.
#[derive(Debug, Clone, Copy, Default)]
struct Step {
    confirms_per_second: f64,
    /// The light client's median time from publish to delivery.
    median_ms: f64,
    /// The 99th percentile of that time.
    p99_ms: f64,
    nacks: u64,
    failed_connections: usize,
}

/// Finds the saturating load, measures its multiples, and returns the [`FIGURES`].
///
/// # Errors
/// Fails with [`MessagesLost`] if a confirmed message is lost. Also fails if a step cannot start or
/// drain, or if no step measures a confirm.
pub fn run(options: &OverloadOptions) -> Result<Vec<(Figure, f64)>> {
    measure_series(|publishers, extra_warmup| {
        let mut options = options.clone();
        options.warmup += extra_warmup;
        let heavy = LoadOptions {
            producers: publishers,
            confirm: WINDOW,
            ..load_options(&options, HEAVY_OPTIONS)?
        };
        let reports = load::run_together(&[heavy, load_options(&options, LIGHT_OPTIONS)?])?;
        let [heavy, light] = &reports[..] else {
            bail!("expected two reports")
        };
        eprintln!("  {publishers} publishing: {}", heavy.summary());
        eprintln!("    light client: {}", light.summary());
        for error in heavy.outcome.errors.iter().chain(&light.outcome.errors) {
            eprintln!("    {error}");
        }
        Step::from_reports(heavy, light)
    })
}

/// Prints the figures as text and as JSON.
pub fn print(values: &[(Figure, f64)]) {
    let mut json = Map::new();
    for (figure, value) in values {
        print_line(&format!("{:<44}{value:>12.1}", figure.label()));
        json.insert(figure.label(), Value::from(*value));
    }
    print_line(&Value::Object(json).to_string());
}

fn load_options(options: &OverloadOptions, own_options: &str) -> Result<LoadOptions> {
    let line = format!("warren-bench load {COMMON_OPTIONS} {own_options}");
    let Command::Load(load) = Cli::try_parse_from(line.split_whitespace())?.command else {
        bail!("expected the load command")
    };
    Ok(LoadOptions {
        urls: options.urls.clone(),
        seconds: options.seconds,
        warmup: options.warmup,
        ..load
    })
}

/// Runs all steps through `run_step`, which takes the number of publishers and the additional
/// seconds of warm-up.
fn measure_series(
    mut run_step: impl FnMut(u16, u32) -> Result<Step>,
) -> Result<Vec<(Figure, f64)>> {
    let (mut peak, mut nacks, mut failed_connections) = (0.0_f64, 0, 0);
    let mut measure = |publishers: u16| -> Result<Step> {
        let step = run_step(publishers, window_seconds(publishers, peak))
            .with_context(|| format!("failed to measure {publishers} publishers"))?;
        peak = peak.max(step.confirms_per_second);
        nacks += step.nacks;
        failed_connections += step.failed_connections;
        Ok(step)
    };
    let saturating = find_saturating_load(&mut measure)?;
    // The search favors a lucky step, so its results are not reused.
    let mut steps = Vec::new();
    for multiple in MULTIPLES {
        steps.push((multiple, measure(multiple * saturating)?));
    }
    ensure!(peak > 0.0, "the broker confirmed no message in time");
    let mut values = vec![
        (SaturatingPublishers, f64::from(saturating)),
        (Nacks, nacks as f64),
        (FailedConnections, failed_connections as f64),
    ];
    for (multiple, step) in steps {
        let percent = 100.0 * step.confirms_per_second / peak;
        values.extend([
            (AtLoad(multiple, &Confirms), step.confirms_per_second),
            (AtLoad(multiple, &PercentOfPeak), percent),
            (AtLoad(multiple, &LatencyMedian), step.median_ms),
            (AtLoad(multiple, &LatencyP99), step.p99_ms),
        ]);
    }
    let find = |figure: &Figure| values.iter().find(|(found, _)| found == figure).copied();
    Ok(FIGURES.iter().filter_map(find).collect())
}

/// Returns the time that the broker needs at its `peak` rate to confirm every publisher's first
/// window. Until then it mostly reads, so a measurement would show a collapse that is not there.
fn window_seconds(publishers: u16, peak: f64) -> u32 {
    if peak <= 0.0 {
        return 0;
    }
    let seconds = f64::from(u32::from(publishers) * WINDOW) / peak;
    MAX_WINDOW_SECONDS.min(seconds.round() as u32)
}

/// Doubles the publishers, and returns the first number that neither twice nor four times as many
/// improve on. The second doubling keeps one slow step from ending the search.
fn find_saturating_load(mut measure: impl FnMut(u16) -> Result<Step>) -> Result<u16> {
    let (mut saturating, mut saturated_rate) = (1, 0.0);
    let mut publishers = 1;
    while publishers <= MAX_SATURATING_PUBLISHERS.min(4 * saturating) {
        let rate = measure(publishers)?.confirms_per_second;
        if rate > MIN_GAIN * saturated_rate {
            (saturating, saturated_rate) = (publishers, rate);
        }
        publishers *= 2;
    }
    Ok(saturating)
}

impl Step {
    /// Checks both drains. Nacks and failed publishers are counted, and any other error fails.
    fn from_reports(heavy: &LoadReport, light: &LoadReport) -> Result<Self> {
        let lost = heavy.lost_confirmed() + light.lost_confirmed();
        ensure!(lost == 0, MessagesLost(lost));
        for outcome in [&heavy.outcome, &light.outcome] {
            ensure!(
                outcome.errors.len() == outcome.failed_producers,
                "{}",
                outcome.errors.join("; ")
            );
        }
        let latency_ms = |figure: Figure| {
            figure
                .of_load(light)
                .context("the light client received no message")
        };
        Ok(Self {
            confirms_per_second: heavy.confirmed_per_second(),
            median_ms: latency_ms(LatencyMedian)?,
            p99_ms: latency_ms(LatencyP99)?,
            nacks: heavy.outcome.refused + light.outcome.refused,
            failed_connections: heavy.outcome.failed_producers + light.outcome.failed_producers,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::report::RunTotals;
    use crate::report::histogram::Histogram;
    use crate::report::meter::MeterSample;
    use crate::verify::checker::DeliveryVerdict;

    /// Runs a series against a broker with this throughput curve, which nacks once per step.
    /// Returns the loads that were tried, and the result.
    fn series(rate: impl Fn(u16) -> u16) -> (Vec<u16>, Result<Vec<(Figure, f64)>>) {
        let mut loads = Vec::new();
        let values = measure_series(|publishers, _| {
            loads.push(publishers);
            Ok(Step {
                confirms_per_second: rate(publishers).into(),
                median_ms: publishers.into(),
                p99_ms: (3 * publishers).into(),
                nacks: 1,
                ..Step::default()
            })
        });
        (loads, values)
    }

    /// Returns a complete run with 100 confirms per second and one latency.
    fn report(latency_us: u32) -> LoadReport {
        let options = OverloadOptions {
            urls: Urls { url: Vec::new() },
            seconds: 2,
            warmup: 0,
        };
        let from = MeterSample {
            at: Instant::now(),
            published: 0,
            confirmed: 0,
            received: 0,
        };
        let mut latency = Histogram::default();
        latency.record(latency_us);
        LoadReport {
            options: load_options(&options, HEAVY_OPTIONS).unwrap(),
            routes: 1,
            from,
            to: MeterSample {
                at: from.at + Duration::from_secs(2),
                confirmed: 200,
                ..from
            },
            cpu_cores: None,
            outcome: RunTotals {
                verdict: Some(DeliveryVerdict::default()),
                conclusive: true,
                latency,
                ..RunTotals::default()
            },
        }
    }

    #[test]
    fn collapse_is_reported_relative_to_the_peak_of_all_steps() {
        let (loads, values) = series(|publishers| match publishers {
            1..=4 => 240 * publishers,
            8 => 980,
            16 => 1000,
            _ => 400,
        });
        assert_eq!(loads, [1, 2, 4, 8, 16, 4, 8, 40]);
        let (figures, values): (Vec<_>, Vec<_>) = values.unwrap().into_iter().unzip();
        assert_eq!(figures, FIGURES);
        let expected = [4, 960, 980, 400, 40, 4, 8, 40, 12, 24, 120, 8, 0];
        assert_eq!(values, expected.map(f64::from));
    }

    #[test]
    fn warmup_grows_with_the_unconfirmed_messages_up_to_a_limit() {
        for (rate, expected) in [
            (500.0, [0, 2, 4, 1, 2, 10]),
            (25.0, [0, 30, 30, 20, 30, 30]),
        ] {
            let mut warmups = Vec::new();
            measure_series(|_, extra_warmup| {
                warmups.push(extra_warmup);
                Ok(Step {
                    confirms_per_second: rate,
                    ..Step::default()
                })
            })
            .unwrap();
            assert_eq!(warmups, expected);
        }
    }

    #[test]
    fn one_slow_step_does_not_end_the_search() {
        let (loads, _) = series(|publishers| match publishers {
            1 | 2 => 100,
            _ => 400,
        });
        assert_eq!(loads, [1, 2, 4, 8, 16, 4, 8, 40]);
    }

    #[test]
    fn search_ends_at_its_limit_if_throughput_keeps_rising() {
        let (loads, _) = series(|publishers| publishers);
        assert_eq!(loads, [1, 2, 4, 8, 16, 32, 64, 64, 128, 640]);
    }

    #[test]
    fn series_without_confirms_fails() {
        assert!(series(|_| 0).1.is_err());
    }

    #[test]
    fn lost_message_of_either_client_ends_the_series() {
        for client in [0, 1] {
            let mut reports = [report(1), report(1)];
            let verdict = reports[client].outcome.verdict.as_mut().unwrap();
            verdict.missing_confirmed = 1;
            let result = measure_series(|_, _| Step::from_reports(&reports[0], &reports[1]));
            assert!(result.unwrap_err().is::<MessagesLost>());
        }
    }

    #[test]
    fn failed_publisher_is_counted_but_incomplete_drain_fails() {
        let (mut heavy, mut light) = (report(900_000), report(5000));
        heavy.outcome.errors.push("producer 0: closed".to_owned());
        (heavy.outcome.failed_producers, light.outcome.refused) = (1, 7);
        let step = Step::from_reports(&heavy, &light).unwrap();
        assert_eq!((step.failed_connections, step.nacks), (1, 7));
        assert_eq!((step.confirms_per_second, step.p99_ms), (100.0, 5.0));

        heavy.outcome.errors.push("consumer 0: closed".to_owned());
        assert!(Step::from_reports(&heavy, &light).is_err());
    }
}
