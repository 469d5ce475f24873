//! `warren-crash`: the crash test. It runs three real nodes under publish and consume load, injects
//! random faults, and accounts for every message. `cargo xtask test crash` builds and runs it.
//!
//! [`sandbox`] re-executes the program in its own namespaces, [`network`] creates links that can be
//! cut, and [`nodes`] starts the server processes. [`run`] then executes rounds. In each round,
//! [`publisher`]s and [`consumer`]s connect to every node, with one thread and one connection each,
//! while the [`scheduler`] module injects the [`faults`] derived from the seed. After the cluster
//! has recovered and the queues are drained, the [`checker`] analyses the recorded [`history`], and
//! [`report`] prints the result. The [`stream`] clients run beside the others. With `--operator`, the
//! scheduler also carries out the operations of an [`operator`], on up to five nodes.
//!
//! Invariants:
//!
//! - The checker is pure. It sees only the recorded history and never queries the broker.
//! - Only a deduplicated publisher sends a message twice, so every duplicate is the broker's fault.
//! - One node is faulted at a time, except for overlapping faults (see [`faults`]). A majority is
//!   therefore always available or recovering.
//! - Every wait has a timeout, and exceeding it is a finding. No process outlives the test (see
//!   [`sandbox`]).
//! - The message rate, the backlog and the length of a round are bounded, so memory use is too.
//!
//! The test cannot detect data loss that needs a power failure, because the kernel keeps a killed
//! process's unsynced writes.
//!
//! Within the workspace, this crate may depend only on the AMQP client and protocol crates, so it
//! sees the server only from outside.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod body;
mod checker;
mod cli;
mod connection;
mod consumer;
mod faults;
mod history;
mod http;
mod network;
mod nodes;
mod operator;
mod publisher;
mod report;
mod run;
mod sandbox;
mod scheduler;
mod shared;
mod stream;

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::Parser as _;

use cli::Cli;
use warren_test_support::{EX_INTERRUPTED, Interrupted};

/// Violations were found, or the expected violations were not.
const EXIT_VIOLATIONS: u8 = 1;
/// The test could not run. clap uses the same code for usage errors.
const EXIT_FAILED: u8 = 2;

fn main() -> ExitCode {
    match start(&Cli::parse()) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("warren-crash: {error:#}");
            let interrupted = error.downcast_ref::<Interrupted>().is_some();
            ExitCode::from(if interrupted {
                EX_INTERRUPTED
            } else {
                EXIT_FAILED
            })
        }
    }
}

fn start(cli: &Cli) -> Result<u8> {
    let loopback_reason = if cli.inside {
        None
    } else if cli.loopback {
        Some("requested by --loopback".to_owned())
    } else {
        match sandbox::enter()? {
            sandbox::SandboxResult::Ran(code) => return Ok(code),
            sandbox::SandboxResult::Unavailable(reason) => {
                Some(format!("failed to create network namespaces: {reason}"))
            }
        }
    };
    let report = run::run(cli, loopback_reason)?;
    print!("{}", report.text(cli.expect_failure));
    if let Some(path) = &cli.json {
        let json = format!("{:#}\n", report.json(cli.expect_failure));
        std::fs::write(path, json)
            .with_context(|| format!("failed to write {}", path.display()))?;
    }
    Ok(if report.passed(cli.expect_failure) {
        0
    } else {
        EXIT_VIOLATIONS
    })
}
