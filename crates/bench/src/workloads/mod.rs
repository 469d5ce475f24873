//! The named workloads of `warren-bench compare`. Each is a command line of this program, so every
//! measurement can be reproduced by hand.

pub mod compare;
pub mod declare;
pub mod load;
pub mod queue_features;
pub mod rpc;
pub mod stream;

use anyhow::Result;
use clap::{Parser as _, ValueEnum};

use crate::cli::{Cli, Command};

/// A named workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// 16-byte transient messages through one queue, without acks
    #[value(name = "transient-16")]
    Transient16,
    /// 16-byte transient messages through eight queues, with two producers and two consumers
    #[value(name = "transient-16-8q")]
    Transient16Queues8,
    /// 1 KiB transient messages through one queue
    #[value(name = "transient-1k")]
    Transient1k,
    /// 16-byte persistent messages, confirmed and acknowledged
    #[value(name = "confirmed-16")]
    Confirmed16,
    /// 1 KiB persistent messages, confirmed and acknowledged
    #[value(name = "confirmed-1k")]
    Confirmed1k,
    /// A topic exchange with ten bindings to ten queues
    #[value(name = "topic-10")]
    Topic10,
    /// A topic exchange with ten thousand bindings to ten queues
    #[value(name = "topic-10k-bindings")]
    Topic10kBindings,
    /// A fanout exchange with ten queues
    #[value(name = "fanout-10")]
    Fanout10,
    /// Bindings, one at a time
    #[value(name = "declare-bindings")]
    DeclareBindings,
    /// Bindings, pipelined
    #[value(name = "declare-bindings-pipelined")]
    DeclareBindingsPipelined,
    /// Queues, one at a time
    #[value(name = "declare-queues")]
    DeclareQueues,
    /// A quorum queue with no extra settings, the baseline for the next workloads
    #[value(name = "rules-none")]
    RulesNone,
    /// A TTL, length limit and dead-letter exchange that never trigger
    #[value(name = "rules-idle")]
    RulesIdle,
    /// Dead-lettering of rejected messages
    #[value(name = "dead-by-reject")]
    DeadByReject,
    /// Dead-lettering of expired messages
    #[value(name = "dead-by-ttl")]
    DeadByTtl,
    /// Dead-lettering on queue overflow
    #[value(name = "dead-by-length")]
    DeadByLength,
    /// Five priorities, mixed
    #[value(name = "priorities")]
    Priorities,
    /// Direct reply-to, one caller
    #[value(name = "calls-1")]
    Calls1,
    /// Direct reply-to, a hundred callers
    #[value(name = "calls-100")]
    Calls100,
    /// Publishing 100-byte messages over the stream protocol
    #[value(name = "stream-publish-100")]
    StreamPublish100,
    /// Publishing 1 KiB messages over the stream protocol
    #[value(name = "stream-publish-1k")]
    StreamPublish1k,
    /// Replaying 100-byte messages over the stream protocol
    #[value(name = "stream-replay-100")]
    StreamReplay100,
    /// Replaying 1 KiB messages over the stream protocol
    #[value(name = "stream-replay-1k")]
    StreamReplay1k,
    /// Replaying 100-byte messages over AMQP
    #[value(name = "stream-replay-amqp-100")]
    StreamReplayAmqp100,
    /// Replaying 1 KiB messages over AMQP
    #[value(name = "stream-replay-amqp-1k")]
    StreamReplayAmqp1k,
}

/// Each workload's command line, for `--help`.
pub const HELP: &str = "\
Each workload is a command of this program. Loads report deliveries per second, declarations report replies per second:
  transient-16                load --transient --prefetch 0
  transient-16-8q             load --transient --prefetch 0 --queues 8 --producers 2 --consumers 2
  transient-1k                load --transient --prefetch 0 --size 1024
  confirmed-16                load --confirm 2000 --prefetch 2000 --multi-ack
  confirmed-1k                load --confirm 2000 --prefetch 2000 --multi-ack --size 1024
  topic-10                    load --transient --prefetch 0 --exchange-type topic --queues 10 --bindings 10
  topic-10k-bindings          load --transient --prefetch 0 --exchange-type topic --queues 10 --bindings 10000
  fanout-10                   load --transient --prefetch 0 --exchange-type fanout --queues 10
  declare-bindings            declare bindings --count 20000
  declare-bindings-pipelined  declare bindings-pipelined --count 20000
  declare-queues              declare queues --count 5000
  rules-none                  rules none
  rules-idle                  rules idle
  dead-by-reject              rules reject
  dead-by-ttl                 rules ttl
  dead-by-length              rules length
  priorities                  rules priorities
  calls-1                     calls
  calls-100                   calls --callers 100
  stream-publish-100          stream publish
  stream-publish-1k           stream publish --size 1024
  stream-replay-100           stream replay
  stream-replay-1k            stream replay --size 1024
  stream-replay-amqp-100      stream replay-amqp
  stream-replay-amqp-1k       stream replay-amqp --size 1024

Example: warren-bench compare --base 127.0.0.1:5672 --other 127.0.0.1:5673 transient-16 confirmed-1k declare-bindings";

/// The results of one run of a workload.
#[derive(Debug)]
pub struct WorkloadResult {
    /// Deliveries or declarations per second.
    pub per_second: f64,
    /// Number of lost deliveries of confirmed messages.
    pub lost_confirmed: u64,
    /// The errors that occurred.
    pub errors: Vec<String>,
}

impl WorkloadResult {
    fn unchecked(per_second: f64) -> Self {
        Self {
            per_second,
            lost_confirmed: 0,
            errors: Vec::new(),
        }
    }
}

impl Workload {
    /// Returns the name used on the command line.
    pub fn name(self) -> String {
        self.to_possible_value()
            .map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Returns the workload's command line, without broker and timing options.
    pub const fn command(self) -> &'static str {
        match self {
            Self::Transient16 => "load --transient --prefetch 0",
            Self::Transient16Queues8 => {
                "load --transient --prefetch 0 --queues 8 --producers 2 --consumers 2"
            }
            Self::Transient1k => "load --transient --prefetch 0 --size 1024",
            Self::Confirmed16 => "load --confirm 2000 --prefetch 2000 --multi-ack",
            Self::Confirmed1k => "load --confirm 2000 --prefetch 2000 --multi-ack --size 1024",
            Self::Topic10 => {
                "load --transient --prefetch 0 --exchange-type topic --queues 10 --bindings 10"
            }
            Self::Topic10kBindings => {
                "load --transient --prefetch 0 --exchange-type topic --queues 10 --bindings 10000"
            }
            Self::Fanout10 => "load --transient --prefetch 0 --exchange-type fanout --queues 10",
            Self::DeclareBindings => "declare bindings --count 20000",
            Self::DeclareBindingsPipelined => "declare bindings-pipelined --count 20000",
            Self::DeclareQueues => "declare queues --count 5000",
            Self::RulesNone => "rules none",
            Self::RulesIdle => "rules idle",
            Self::DeadByReject => "rules reject",
            Self::DeadByTtl => "rules ttl",
            Self::DeadByLength => "rules length",
            Self::Priorities => "rules priorities",
            Self::Calls1 => "calls",
            Self::Calls100 => "calls --callers 100",
            Self::StreamPublish100 => "stream publish",
            Self::StreamPublish1k => "stream publish --size 1024",
            Self::StreamReplay100 => "stream replay",
            Self::StreamReplay1k => "stream replay --size 1024",
            Self::StreamReplayAmqp100 => "stream replay-amqp",
            Self::StreamReplayAmqp1k => "stream replay-amqp --size 1024",
        }
    }

    /// Runs the workload once against `brokers` with the given `settings`.
    ///
    /// # Errors
    /// Fails if the workload cannot start.
    pub fn run(
        self,
        brokers: &[crate::client::target::Target],
        settings: &WorkloadSettings,
    ) -> Result<WorkloadResult> {
        match self.parse()? {
            Command::Load(mut options) => {
                options.urls.url = brokers.to_vec();
                (options.seconds, options.warmup) = (settings.seconds, settings.warmup);
                options.durable_queues = settings.durable_queues;
                let report = load::run(&options)?;
                Ok(WorkloadResult {
                    per_second: report.received_per_second(),
                    lost_confirmed: report.lost_confirmed(),
                    errors: report.outcome.errors,
                })
            }
            Command::Declare(mut options) => {
                options.urls.url = brokers.to_vec();
                options.seconds = settings.seconds;
                Ok(WorkloadResult::unchecked(
                    declare::run(&options)?.first_per_second(),
                ))
            }
            Command::Rules(mut options) => {
                (options.urls.url, options.seconds) = (brokers.to_vec(), settings.seconds);
                queue_features::run(&options).map(WorkloadResult::unchecked)
            }
            Command::Calls(mut options) => {
                (options.urls.url, options.seconds) = (brokers.to_vec(), settings.seconds);
                rpc::run(&options).map(WorkloadResult::unchecked)
            }
            Command::Stream(mut options) => {
                (options.urls.url, options.seconds) = (brokers.to_vec(), settings.seconds);
                stream::run(&options).map(WorkloadResult::unchecked)
            }
            Command::Compare(_) => anyhow::bail!("a workload cannot be a comparison"),
        }
    }

    fn parse(self) -> Result<Command> {
        let line = ["warren-bench"]
            .into_iter()
            .chain(self.command().split_whitespace());
        Ok(Cli::try_parse_from(line)?.command)
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_workload_parses_and_appears_in_help() {
        for workload in Workload::value_variants() {
            assert!(
                matches!(
                    workload.parse().unwrap(),
                    Command::Load(_)
                        | Command::Declare(_)
                        | Command::Rules(_)
                        | Command::Calls(_)
                        | Command::Stream(_)
                ),
                "{workload:?}"
            );
            let line = HELP
                .lines()
                .find(|line| line.trim_start().split(' ').next() == Some(&workload.name()))
                .unwrap();
            assert!(
                line.ends_with(&format!("  {}", workload.command())),
                "{line}"
            );
        }
    }
}
