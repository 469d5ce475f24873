//! The subcommands, and the named workloads of `warren-bench compare`. Each workload is a command
//! line of this program, so every measurement can be reproduced by hand.

pub mod amqp10;
pub mod amqp10_idle;
pub mod catalog;
pub mod compare;
pub mod declare;
pub mod groups;
pub mod http;
pub mod idle;
pub mod load;
pub mod overload;
pub mod pubsub;
pub mod queue_features;
pub mod rpc;
pub mod sequential;
pub mod stream;

use anyhow::{Result, bail};
use clap::Parser as _;

use crate::cli::{Cli, Command, LoadOptions};
use crate::client::target::Target;
use crate::report::LoadReport;

/// CPU time is counted in hundredths of a second, of which an idle broker uses few. It is therefore
/// measured for this many times as long as other workloads.
const IDLE_TIME_FACTOR: u32 = 4;
/// With fewer messages, one stall would decide the 99th percentile.
const LATENCY_MESSAGES_MIN: u32 = 10_000;

/// A named workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Workload {
    /// The name on the command line.
    pub name: &'static str,
    /// The description in tables and charts.
    pub title: &'static str,
    /// The nodes that its clients connect to.
    pub nodes: Nodes,
    /// The quantities that it measures.
    pub figures: &'static [Figure],
    /// Its command line, without broker and timing options.
    pub command: &'static str,
}

/// The nodes of a broker that a workload uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Nodes {
    /// Only the first.
    First,
    /// All in turn.
    All,
    /// All in turn, and there must be more than one.
    Several,
}

/// A quantity that a workload measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Figure {
    /// Deliveries per second.
    Deliveries,
    /// Confirms per second.
    Confirms,
    /// Declarations per second.
    Declarations,
    /// Messages per second through a queue feature, or of a sequential client.
    Messages,
    /// RPC calls per second.
    RoundTrips,
    /// HTTP requests per second.
    Requests,
    /// The median time from publish to delivery.
    LatencyMedian,
    /// The 99th percentile of that time.
    LatencyP99,
    /// The cores that the broker's processes keep busy.
    Cpu,
    /// The memory that the broker's processes need for each connection.
    Memory,
    /// The number of publishers that saturates the broker.
    SaturatingPublishers,
    /// Confirms per second, as a percentage of the highest rate at any load.
    PercentOfPeak,
    /// The number of nacked messages.
    Nacks,
    /// The number of publishing connections that were closed or timed out.
    FailedConnections,
    /// A figure at this multiple of the saturating load. Latencies are those of the light client.
    AtLoad(u16, &'static Self),
}

impl Figure {
    /// Returns the figure's name and unit.
    pub fn label(self) -> String {
        let label = match self {
            Self::Deliveries => "deliveries/s",
            Self::Confirms => "confirms/s",
            Self::Declarations => "declarations/s",
            Self::Messages => "messages/s",
            Self::RoundTrips => "calls/s",
            Self::Requests => "requests/s",
            Self::LatencyMedian => "median latency, ms",
            Self::LatencyP99 => "p99 latency, ms",
            Self::Cpu => "CPU, cores",
            Self::Memory => "KiB/connection",
            Self::SaturatingPublishers => "publishers at 1×",
            Self::PercentOfPeak => "% of peak",
            Self::Nacks => "total nacks",
            Self::FailedConnections => "total failed connections",
            Self::AtLoad(multiple, figure) => {
                let client = if figure.is_cost() {
                    "light client's "
                } else {
                    ""
                };
                return format!("{client}{} at {multiple}×", figure.label());
            }
        };
        label.to_owned()
    }

    /// Returns whether less is better.
    pub const fn is_cost(self) -> bool {
        if let Self::AtLoad(_, figure) = self {
            return figure.is_cost();
        }
        matches!(
            self,
            Self::LatencyMedian | Self::LatencyP99 | Self::Cpu | Self::Memory
        )
    }

    /// Returns whether the figure is a count, for which the brokers' ratio has no meaning.
    pub const fn is_count(self) -> bool {
        self.is_total() || matches!(self, Self::SaturatingPublishers)
    }

    /// Returns whether the rounds are summed, because a median would hide a rare event.
    pub const fn is_total(self) -> bool {
        matches!(self, Self::Nacks | Self::FailedConnections)
    }

    fn of_load(self, report: &LoadReport) -> Option<f64> {
        let latency_ms =
            |quantile| Some(f64::from(report.outcome.latency.percentile_us(quantile)?) / 1000.0);
        match self {
            Self::Deliveries => Some(report.received_per_second()),
            // A run with nacks is not comparable to one without.
            Self::Confirms => (report.outcome.refused == 0).then(|| report.confirmed_per_second()),
            Self::LatencyMedian => latency_ms(0.5),
            Self::LatencyP99 => latency_ms(0.99),
            Self::Cpu => report.cpu_cores,
            Self::Declarations
            | Self::Messages
            | Self::RoundTrips
            | Self::Requests
            | Self::Memory
            | Self::SaturatingPublishers
            | Self::PercentOfPeak
            | Self::Nacks
            | Self::FailedConnections
            | Self::AtLoad(..) => None,
        }
    }
}

/// One of the two brokers of a comparison.
#[derive(Debug, Clone, Copy)]
pub struct Broker<'a> {
    /// Its name in the output.
    pub name: &'a str,
    /// Its nodes; at least one.
    pub urls: &'a [Target],
    /// Its processes, if their CPU use is to be measured.
    pub pids: &'a [u32],
}

/// The options that a comparison sets for all its workloads.
#[derive(Clone, Copy, Debug)]
pub struct WorkloadSettings {
    /// Duration of the measurement in seconds.
    pub seconds: u32,
    /// Warm-up time in seconds.
    pub warmup: u32,
    /// Whether to use durable queues for transient messages.
    pub durable_queues: bool,
}

/// The results of one run of a workload.
#[derive(Debug, Default)]
pub struct WorkloadResult {
    /// The figures that could be measured.
    pub values: Vec<(Figure, f64)>,
    /// Number of lost deliveries of confirmed messages.
    pub lost_confirmed: u64,
    /// The errors that occurred.
    pub errors: Vec<String>,
}

impl Workload {
    /// Runs the workload once.
    ///
    /// # Errors
    /// Fails if the workload cannot start.
    pub fn run(self, broker: Broker<'_>, settings: &WorkloadSettings) -> Result<WorkloadResult> {
        let urls = match self.nodes {
            Nodes::First => broker.urls[..1].to_vec(),
            Nodes::All | Nodes::Several => broker.urls.to_vec(),
        };
        let value = match self.parse()? {
            Command::Load(mut options) => {
                (options.urls.url, options.pids) = (urls, broker.pids.to_vec());
                options.seconds = self.seconds_of_load(&options, settings.seconds);
                options.warmup = settings.warmup;
                options.durable_queues = settings.durable_queues;
                return Ok(self.result_of_load(load::run(&options)?));
            }
            Command::Overload(mut options) => {
                (options.urls.url, options.seconds) = (urls, settings.seconds);
                options.warmup = settings.warmup;
                // End the progress line, because each step logs its own lines.
                eprintln!();
                return Ok(WorkloadResult {
                    values: overload::run(&options)?,
                    ..WorkloadResult::default()
                });
            }
            Command::Idle(mut options) => {
                (options.pids, options.warmup) = (broker.pids.to_vec(), settings.warmup);
                options.seconds = IDLE_TIME_FACTOR * settings.seconds;
                idle::run(&options)?
            }
            Command::Declare(mut options) => {
                (options.urls.url, options.seconds) = (urls, settings.seconds);
                declare::run(&options)?.first_per_second()
            }
            Command::Sequential(mut options) => {
                (options.urls.url, options.seconds) = (urls, settings.seconds);
                sequential::run(&options)?
            }
            Command::Http(mut options) => {
                (options.urls.url, options.seconds) = (urls, settings.seconds);
                http::run(&options)?
            }
            Command::Rules(mut options) => {
                (options.urls.url, options.seconds) = (urls, settings.seconds);
                queue_features::run(&options)?
            }
            Command::Groups(mut options) => {
                (options.urls.url, options.seconds) = (urls, settings.seconds);
                options.warmup = settings.warmup;
                groups::run(&options)?
            }
            Command::Calls(mut options) => {
                (options.urls.url, options.seconds) = (urls, settings.seconds);
                rpc::run(&options)?
            }
            Command::Stream(mut options) => {
                (options.urls.url, options.seconds) = (urls, settings.seconds);
                stream::run(&options)?
            }
            Command::Amqp10(mut options) => {
                (options.urls.url, options.seconds) = (urls, settings.seconds);
                options.warmup = settings.warmup;
                amqp10::run(&options)?
            }
            Command::Pubsub(mut options) => {
                (options.urls.url, options.seconds) = (urls, settings.seconds);
                options.warmup = settings.warmup;
                pubsub::run(&options)?
            }
            Command::Amqp10Idle(mut options) => {
                (options.urls.url, options.seconds) = (urls, settings.seconds);
                options.pids = broker.pids.to_vec();
                amqp10_idle::run(&options)?
            }
            Command::Compare(_) => bail!("a workload cannot be a comparison"),
        };
        Ok(WorkloadResult {
            values: self.figures.iter().map(|figure| (*figure, value)).collect(),
            ..WorkloadResult::default()
        })
    }

    /// Returns whether the workload measures only the broker's processes.
    pub const fn needs_pids(self) -> bool {
        matches!(self.figures, [Figure::Cpu | Figure::Memory])
    }

    /// Returns the requested duration, or a longer one if the percentiles need more messages.
    fn seconds_of_load(self, load: &LoadOptions, requested: u32) -> u32 {
        match load.rate {
            Some(rate) if self.figures.contains(&Figure::LatencyP99) => {
                requested.max(LATENCY_MESSAGES_MIN.div_ceil(rate))
            }
            Some(_) | None => requested,
        }
    }

    fn result_of_load(self, report: LoadReport) -> WorkloadResult {
        let value = |figure: &Figure| Some((*figure, figure.of_load(&report)?));
        WorkloadResult {
            values: self.figures.iter().filter_map(value).collect(),
            lost_confirmed: report.lost_confirmed(),
            errors: report.outcome.errors,
        }
    }

    fn parse(self) -> Result<Command> {
        let mut line = vec!["warren-bench"];
        line.extend(self.command.split_whitespace());
        if self.needs_pids() {
            // The option is required. `run` replaces its value.
            line.push("--pids=1");
        }
        Ok(Cli::try_parse_from(line)?.command)
    }
}
