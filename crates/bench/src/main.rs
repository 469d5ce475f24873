//! `warren-bench`: benchmarks an AMQP broker and verifies its deliveries.
//!
//! Each subcommand is a module of [`workloads`]. In a load test, a plan in [`verify`] defines the
//! queues and the expected destination of each message. The producers and consumers in [`client`]
//! each have a connection and a thread. When the remaining deliveries have arrived, [`verify`]
//! checks them against the publishes, and [`report`] prints a summary line and a line of JSON.
//!
//! The other workloads measure overload, sequential clients, declarations, queue features, message
//! groups, RPC, streams, AMQP 1.0, MQTT, STOMP, the HTTP API and idle CPU use, or run named
//! command lines of this program against two brokers alternately.
//!
//! It uses only the workspace's clients and codecs, so it works with any broker.
//!
//! # Invariants
//!
//! - Only loopback addresses are accepted ([`client::target`]).
//! - Every wait has a timeout. A run terminates whatever the broker does, and deletes the objects
//!   it declared.
//! - Every message of a load test carries its run id, stream and sequence number in its body, so
//!   that each loss, duplicate and reordering is detected. A message counts as lost only if the
//!   consumers went idle without it, never because time ran out.
//! - Producers wait once `--backlog` deliveries are pending. The backlog is unbounded only on
//!   request or without consumers.
//!
//! # Cost
//!
//! A producer patches 16 bytes per message in prebuilt frames and writes 64 KiB at a
//! time. A consumer reads up to 256 KiB at a time and parses deliveries in place.
//! The checker uses one bit per message. There is no allocation per message.
//!
//! # Exit codes
//!
//! 0 means success, 1 that confirmed messages were lost, and 2 that the run did not complete (usage
//! error, connection failure or drain timeout).

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod cli;
mod client;
mod report;
mod verify;
mod workloads;

use std::process::ExitCode;

use clap::Parser as _;

use cli::{Cli, Command};
use workloads::{
    amqp10, amqp10_idle, compare, declare, groups, http, idle, load, overload, pubsub,
    queue_features, rpc, sequential, stream,
};

/// Exit code for lost confirmed messages.
const EXIT_LOST: u8 = 1;
/// Exit code for a run that did not complete. clap uses the same code for usage errors.
const EXIT_FAILED: u8 = 2;

fn main() -> ExitCode {
    let outcome = match Cli::parse().command {
        Command::Load(options) => load::run(&options).map(|report| {
            report.print();
            report.exit_code()
        }),
        Command::Overload(options) => overload::run(&options).map(|values| {
            overload::print(&values);
            0
        }),
        Command::Declare(options) => declare::run(&options).map(|report| {
            report.print();
            0
        }),
        Command::Sequential(options) => sequential::run(&options).map(print_rate),
        Command::Http(options) => http::run(&options).map(print_rate),
        Command::Rules(options) => queue_features::run(&options).map(print_rate),
        Command::Groups(options) => groups::run(&options).map(print_rate),
        Command::Calls(options) => rpc::run(&options).map(print_rate),
        Command::Stream(options) => stream::run(&options).map(print_rate),
        Command::Amqp10(options) => amqp10::run(&options).map(print_rate),
        Command::Pubsub(options) => pubsub::run(&options).map(print_rate),
        Command::Amqp10Idle(options) => amqp10_idle::run(&options).map(|kib| {
            let json = serde_json::json!({"kib_per_connection": kib});
            println!("{kib:.1} KiB per connection\n{json}");
            0
        }),
        Command::Idle(options) => idle::run(&options).map(|cores| {
            println!(
                "{cores:.3} cores\n{}",
                serde_json::json!({"cpu_cores": cores})
            );
            0
        }),
        Command::Compare(options) => compare::run(&options),
    };
    match outcome {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("warren-bench: {error:#}");
            ExitCode::from(exit_code_of(&error))
        }
    }
}

/// Returns the exit code for a run that ended with `error`.
fn exit_code_of(error: &anyhow::Error) -> u8 {
    if error.is::<overload::MessagesLost>() {
        EXIT_LOST
    } else {
        EXIT_FAILED
    }
}

/// Prints a rate as text and as JSON. Returns exit code 0.
fn print_rate(per_second: f64) -> u8 {
    println!(
        "{per_second:.0} per second\n{}",
        serde_json::json!({"per_second": per_second})
    );
    0
}
