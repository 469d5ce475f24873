//! Command-line definition of `warren-bench`. The doc comments on these types are the `--help`
//! text.

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::client::target::Target;
use crate::workloads::amqp10::Amqp10Options;
use crate::workloads::amqp10_idle::Amqp10IdleOptions;
use crate::workloads::http::HttpOptions;
use crate::workloads::overload::OverloadOptions;
use crate::workloads::pubsub::PubSubOptions;
use crate::workloads::queue_features::QueueFeature;
use crate::workloads::sequential::SequentialOptions;
use crate::workloads::stream::StreamPhase;
use crate::workloads::{Workload, catalog};

/// Benchmark an AMQP broker and verify its deliveries. Only loopback addresses are accepted.
#[derive(Debug, Parser)]
#[command(name = "warren-bench", version, after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Cli {
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

const EXAMPLES: &str = "\
Examples:
  warren-bench load --transient --prefetch 0                      maximum rate, 16-byte messages, no acks
  warren-bench load --confirm 1000 --multi-ack --size 1024        persistent and confirmed
  warren-bench load --url 127.0.0.1:5672,127.0.0.1:5673 --producers 2 --consumers 2 --queues 8
  warren-bench load --exchange-type topic --queues 10 --bindings 10000 --transient
  warren-bench declare --count 10000
  warren-bench compare --base 127.0.0.1:5672 --other 127.0.0.1:5673 transient-16 declare-bindings

Every command prints a readable summary followed by one line of JSON.
Exit codes: 0 success, 1 confirmed messages were lost, 2 the run did not complete.";

/// Subcommands of `warren-bench`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Publish and consume for a fixed time; count, time and verify every message.
    Load(LoadOptions),
    /// Measure throughput and a light client's latency at 1, 2 and 10 times the saturating load.
    Overload(OverloadOptions),
    /// Measure a client that handles one message at a time.
    Sequential(SequentialOptions),
    /// Measure requests to the HTTP API beside many idle consumers.
    Http(HttpOptions),
    /// Measure queue and binding declarations, sequential and pipelined, then delete them.
    Declare(DeclareOptions),
    /// Measure throughput of a queue with a TTL, length limit, priorities or dead-lettering.
    Rules(RulesOptions),
    /// Measure deliveries to many consumers that must get each key in order.
    Groups(GroupsOptions),
    /// Measure RPC round trips over direct reply-to.
    Calls(CallsOptions),
    /// Measure publishing to a stream over the stream protocol, or replaying it.
    Stream(StreamOptions),
    /// Measure accepted messages over AMQP 1.0 on a quorum queue with one receiver.
    Amqp10(Amqp10Options),
    /// Measure the memory per idle AMQP 1.0 connection of a freshly started broker.
    Amqp10Idle(Amqp10IdleOptions),
    /// Measure deliveries over MQTT or STOMP.
    Pubsub(PubSubOptions),
    /// Measure the CPU use of a broker without clients.
    Idle(IdleOptions),
    /// Run named workloads against two brokers alternately and print the ratios.
    Compare(CompareOptions),
}

/// The brokers to connect to.
#[derive(Debug, Clone, Args)]
pub struct Urls {
    /// Broker, as host:port or amqp://user:password@host:port/vhost; connections are spread over a
    /// comma-separated list.
    #[arg(
        long,
        value_name = "URL",
        value_delimiter = ',',
        default_value = "127.0.0.1:5672"
    )]
    pub url: Vec<Target>,
}

/// Arguments of `warren-bench load`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Routing: without --exchange-type, messages go round-robin to the queues through the default exchange. Otherwise binding i targets queue
i modulo --queues and each message matches one binding (fanout: all queues; x-consistent-hash: any one queue).
Interrupted runs leave queues named bench.* behind.")]
pub struct LoadOptions {
    /// The brokers.
    #[command(flatten)]
    pub urls: Urls,
    /// Number of queues.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub queues: u32,
    /// Number of publishing connections.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub producers: u16,
    /// Number of consuming connections, which share the queues; 0 means publish only.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(0..=1000))]
    pub consumers: u16,
    /// Body size in bytes, at least 16.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(16..=16_777_216))]
    pub size: u32,
    /// Use transient messages, non-durable queues and a non-durable exchange.
    #[arg(long)]
    pub transient: bool,
    /// Keep queues durable with --transient, for brokers that reject non-durable, non-exclusive
    /// queues.
    #[arg(long)]
    pub durable_queues: bool,
    /// Value of x-queue-type, such as classic or quorum.
    #[arg(long, value_name = "TYPE")]
    pub queue_type: Option<String>,
    /// Value of x-queue-leader-locator, such as client-local or balanced.
    #[arg(long, value_name = "LOCATOR")]
    pub leader_locator: Option<String>,
    /// Enable publisher confirms with at most WINDOW unconfirmed messages per producer; 0 disables
    /// them.
    #[arg(long, value_name = "WINDOW", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub confirm: u32,
    /// Prefetch count per queue consumer; 0 disables acknowledgements.
    #[arg(long, value_name = "COUNT", default_value_t = 1000)]
    pub prefetch: u16,
    /// Send one cumulative ack per socket read.
    #[arg(long)]
    pub multi_ack: bool,
    /// Name of the exchange, which must not exist yet; generated by default.
    #[arg(long, value_name = "NAME", requires = "exchange_type")]
    pub exchange: Option<String>,
    /// Publish through an exchange of this type.
    #[arg(long, value_name = "TYPE")]
    pub exchange_type: Option<ExchangeType>,
    /// Number of bindings; the default and minimum is one per queue.
    #[arg(long, value_name = "COUNT", requires = "exchange_type", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub bindings: Option<u32>,
    /// Total messages per second across all producers; unlimited by default.
    #[arg(long, value_name = "PER_SECOND", value_parser = clap::value_parser!(u32).range(1..))]
    pub rate: Option<u32>,
    /// Duration of the measurement.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
    /// Warm-up time before the measurement.
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=600))]
    pub warmup: u32,
    /// Stop after COUNT messages in total, unless time runs out first; skips the warm-up. Without
    /// consumers the default is 5000000, capped at 1 GiB.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    pub messages: Option<u64>,
    /// Maximum pending deliveries before producers wait; 0 means unlimited. The default is 200000,
    /// capped at 64 MiB.
    #[arg(long, value_name = "COUNT")]
    pub backlog: Option<u64>,
    /// Maximum time to wait for confirms and deliveries after publishing ends.
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=600))]
    pub drain: u32,
    /// Also measure the CPU use of these processes; a comma-separated list.
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    pub pids: Vec<u32>,
}

/// Arguments of `warren-bench idle`.
#[derive(Debug, Clone, Args)]
pub struct IdleOptions {
    /// The broker's processes; a comma-separated list.
    #[arg(long, value_name = "PID", value_delimiter = ',', required = true)]
    pub pids: Vec<u32>,
    /// Duration of the measurement.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
    /// Time to wait before the measurement.
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=600))]
    pub warmup: u32,
}

/// Arguments of `warren-bench declare`.
#[derive(Debug, Clone, Args)]
pub struct DeclareOptions {
    /// The brokers; only the first is used.
    #[command(flatten)]
    pub urls: Urls,
    /// Phases to measure; defaults to all.
    #[arg(value_enum, value_name = "PHASE")]
    pub phases: Vec<Phase>,
    /// Number of queues or bindings per phase.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub count: u32,
    /// Maximum duration of a phase; a phase that is cut short reports its rate so far.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
    /// Maximum in-flight commands in the pipelined phases.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(2..=100_000))]
    pub window: u32,
    /// Type of the exchange that queues are bound to.
    #[arg(long, value_name = "TYPE", default_value = "topic")]
    pub exchange_type: ExchangeType,
    /// Number of queues that the bindings are spread over.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub queues: u32,
    /// Value of x-queue-type, such as classic or quorum.
    #[arg(long, value_name = "TYPE")]
    pub queue_type: Option<String>,
    /// Use non-durable queues and a non-durable exchange.
    #[arg(long)]
    pub transient: bool,
}

/// Arguments of `warren-bench rules`.
#[derive(Debug, Clone, Args)]
pub struct RulesOptions {
    /// The brokers; only the first is used.
    #[command(flatten)]
    pub urls: Urls,
    /// Queue feature to exercise.
    #[arg(value_enum)]
    pub rule: QueueFeature,
    /// Duration of the measurement.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
}

/// Arguments of `warren-bench groups`.
#[derive(Debug, Clone, Args)]
pub struct GroupsOptions {
    /// The brokers.
    #[command(flatten)]
    pub urls: Urls,
    /// Number of keys, which the messages use in turn.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub keys: u64,
    /// Number of consuming connections.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub consumers: u16,
    /// Body size in bytes, at least 16.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(16..=16_384))]
    pub size: u32,
    /// First publish COUNT messages with another key, whose first is never acknowledged.
    #[arg(long, value_name = "COUNT", default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=1_000_000))]
    pub blocked: u64,
    /// Use a consistent-hash exchange and a queue per consumer, as for a broker without message
    /// groups.
    #[arg(long)]
    pub partitioned: bool,
    /// Duration of the measurement.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
    /// Warm-up time before the measurement.
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=600))]
    pub warmup: u32,
}

/// Arguments of `warren-bench calls`.
#[derive(Debug, Clone, Args)]
pub struct CallsOptions {
    /// The brokers.
    #[command(flatten)]
    pub urls: Urls,
    /// Number of calling connections, each with one call in flight.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub callers: u16,
    /// Duration of the measurement.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
    /// Give each caller an exclusive reply queue instead of using direct reply-to.
    #[arg(long)]
    pub reply_queues: bool,
}

/// Arguments of `warren-bench stream`.
#[derive(Debug, Clone, Args)]
pub struct StreamOptions {
    /// The brokers; only the first is used.
    #[command(flatten)]
    pub urls: Urls,
    /// Phase to measure; a replay first fills the stream.
    #[arg(value_enum)]
    pub phase: StreamPhase,
    /// Port of the broker's stream listener; by default 120 below its AMQP port, like 5552 and 5672.
    #[arg(long, value_name = "PORT")]
    pub stream_port: Option<u16>,
    /// Body size in bytes.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(8..=65_536))]
    pub size: u32,
    /// Messages per Publish frame.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
    pub batch: u16,
    /// Maximum unconfirmed messages.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub window: u32,
    /// Stop publishing after COUNT messages, or at 1 GiB.
    #[arg(long, value_name = "COUNT", default_value_t = 5_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub messages: u64,
    /// Maximum duration of publishing.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
}

/// Arguments of `warren-bench compare`.
#[derive(Debug, Clone, Args)]
#[command(after_help = catalog::help())]
pub struct CompareOptions {
    /// Baseline broker: one URL or a comma-separated list.
    #[arg(long, value_name = "URL", value_delimiter = ',', required = true)]
    pub base: Vec<Target>,
    /// Broker to compare with the baseline.
    #[arg(long, value_name = "URL", value_delimiter = ',', required = true)]
    pub other: Vec<Target>,
    /// Name of the baseline broker in the output; its address by default.
    #[arg(long, value_name = "NAME")]
    pub base_name: Option<String>,
    /// Name of the other broker in the output; its address by default.
    #[arg(long, value_name = "NAME")]
    pub other_name: Option<String>,
    /// Processes of the baseline broker, to measure their CPU use; a comma-separated list.
    #[arg(
        long,
        value_name = "PID",
        value_delimiter = ',',
        requires = "other_pids"
    )]
    pub base_pids: Vec<u32>,
    /// Processes of the other broker.
    #[arg(
        long,
        value_name = "PID",
        value_delimiter = ',',
        requires = "base_pids"
    )]
    pub other_pids: Vec<u32>,
    /// Workloads to run; defaults to all but those of streams, AMQP 1.0, MQTT, STOMP and HTTP.
    #[arg(value_parser = catalog::find, value_name = "NAME")]
    pub names: Vec<Workload>,
    /// Run the workloads of the manual's comparison with RabbitMQ.
    #[arg(long, conflicts_with = "names")]
    pub manual: bool,
    /// Print the names of the selected workloads without running them.
    #[arg(long)]
    pub list: bool,
    /// Measured seconds per run; for declarations, the maximum duration. An idle broker is
    /// measured four times as long.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
    /// Warm-up seconds before each load measurement.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=600))]
    pub warmup: u32,
    /// Number of alternating runs per workload and broker; the median is reported.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=99))]
    pub rounds: u32,
    /// Use durable queues for transient messages, for brokers that reject non-durable,
    /// non-exclusive queues.
    #[arg(long)]
    pub durable_queues: bool,
}

/// Exchange types whose routing the checker can predict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ExchangeType {
    /// `direct`
    Direct,
    /// `fanout`
    Fanout,
    /// `topic`
    Topic,
    /// `headers`
    Headers,
    /// `x-consistent-hash`
    #[value(name = "x-consistent-hash")]
    ConsistentHash,
}

impl ExchangeType {
    /// Returns the AMQP name of the type.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Topic => "topic",
            Self::Headers => "headers",
            Self::ConsistentHash => "x-consistent-hash",
        }
    }
}

/// A phase of `warren-bench declare`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Phase {
    /// Queues, one at a time.
    Queues,
    /// Queues, pipelined.
    QueuesPipelined,
    /// Bindings, one at a time.
    Bindings,
    /// Bindings, pipelined.
    BindingsPipelined,
}

impl Phase {
    /// All phases, in execution order.
    pub const ALL: [Self; 4] = [
        Self::Queues,
        Self::QueuesPipelined,
        Self::Bindings,
        Self::BindingsPipelined,
    ];

    /// Returns the name used in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Queues => "queues",
            Self::QueuesPipelined => "queues-pipelined",
            Self::Bindings => "bindings",
            Self::BindingsPipelined => "bindings-pipelined",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn load_accepts_multiple_urls() {
        let cli =
            Cli::try_parse_from(["warren-bench", "load", "--url", "127.0.0.1:1,[::1]:2"]).unwrap();
        let Command::Load(load) = cli.command else {
            panic!("expected the load command")
        };
        assert_eq!(load.urls.url.len(), 2);
    }

    #[test]
    fn non_loopback_url_is_rejected() {
        assert!(Cli::try_parse_from(["warren-bench", "load", "--url", "192.0.2.1:5672"]).is_err());
    }
}
