//! The Warren server. It loads the configuration (`ConfigFile`), binds the listeners, opens the
//! storage and runs a `Node` until it receives SIGTERM or SIGINT.
//!
//! It also supervises the node's storage. After a write failure it restarts the process once enough
//! disk space is free. It quarantines corrupt or rolled-back data and restarts, so that the node
//! resyncs from its peers. With `--dev` it runs a throwaway node instead, which `dev` describes.
//!
//! This crate may depend on any of the workspace's library crates. It supplies the real clock,
//! network and storage, and leaves all broker logic to `warren-node` and `warren-management`.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod check;
mod cli;
mod config;
mod data_dir;
mod definitions;
mod dev;
mod dialer;
mod discovery;
mod file_watch;
mod listen;
mod memory;
mod offline;
mod open_files;
mod peer_tls;
mod readiness;
mod recover;
mod restart;
mod run;
mod services;
mod setup;
mod telemetry;
mod threads;
mod watchdog;

use clap::CommandFactory as _;
use cli::{Arguments, Command};
use config::{ConfigError, ConfigFile, Environment};
use peer_tls::PeerTls;
use run::{DisplacedData, run};
use setup::{client_tls, config_dir, files};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::path::Path;
use std::process::ExitCode;
use telemetry::logging;
use telemetry::traces::TraceExporter;
use threads::Threads;

/// sysexits: the configuration is invalid.
const EX_CONFIG: u8 = 78;
/// sysexits: a required resource, such as a port or the data directory, is unavailable.
const EX_UNAVAILABLE: u8 = 69;
const EX_SOFTWARE: u8 = 70;

/// The warning for an empty configuration file, such as one left by a failed template.
const EMPTY_CONFIG_WARNING: &str = "is empty; a standalone node with default settings will be used";

/// Aborts the process on any panic. A panicked task leaves its part of the node's state broken, so
/// it is safer to let the other nodes take over.
fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        // The default hook would block on a stalled standard error, and leave the node running.
        let (thread, backtrace) = (std::thread::current(), Backtrace::capture());
        let name = thread.name().unwrap_or("<unnamed>");
        logging::write_last(&match backtrace.status() == BacktraceStatus::Captured {
            true => format!("thread '{name}' {panic}\n{backtrace}"),
            false => format!("thread '{name}' {panic}"),
        });
        std::process::abort();
    }));
}

/// Enables the mutant named in the environment, if any.
#[cfg(feature = "mutants")]
fn enable_mutant_from_env() -> Result<(), String> {
    use warren_model::mutant;
    let Ok(name) = std::env::var("WARREN_MUTANT") else {
        return Ok(());
    };
    match mutant::enable(&name) {
        Some(mutant) => {
            eprintln!("warren: RUNNING WITH A MUTANT: {}", mutant.description());
            Ok(())
        }
        None => {
            let names: Vec<&str> = mutant::Mutant::ALL
                .iter()
                .map(|mutant| mutant.name())
                .collect();
            Err(format!(
                "unknown mutant '{name}'; available mutants: {}",
                names.join(", ")
            ))
        }
    }
}

/// Runs the process's command line, and returns its exit status.
pub fn main() -> ExitCode {
    abort_on_panic();
    #[cfg(feature = "mutants")]
    if let Err(error) = enable_mutant_from_env() {
        return fail(EX_CONFIG, &error);
    }
    restart::configure_allocator();
    let arguments = Arguments::from_process();
    let environment = std::env::vars_os().collect();
    if arguments.dev {
        return run_dev(&arguments, &environment);
    }
    let path = arguments.config.as_deref();
    let file = match ConfigFile::load(path, &environment, arguments.data_dir) {
        Ok(file) => file,
        Err(error) => return fail(EX_CONFIG, &error),
    };
    if arguments.check {
        return check(&file, path);
    }
    if let Some(Command::Manual { dir }) = &arguments.command {
        let written = std::fs::create_dir_all(dir)
            .and_then(|()| clap_mangen::generate_to(Arguments::command(), dir));
        return written.map_or_else(|error| fail(EX_UNAVAILABLE, &error), |()| ExitCode::SUCCESS);
    }
    if let Some(Command::DataDirs) = arguments.command {
        println!("{}", file.node.data_dir.display());
        for (_, dir) in &file.sources.rabbitmq_data_dirs {
            println!("{}", dir.display());
        }
        return ExitCode::SUCCESS;
    }
    if let Some(Command::ForceNewCluster { survivors, yes }) = &arguments.command {
        return exit_code(offline::force::run(&file, path, &survivors.dirs, *yes));
    }
    if let Some(Command::Export { survivors, dir }) = &arguments.command {
        return exit_code(offline::export::run(&file, &survivors.dirs, dir));
    }
    if let Some(Command::RecoverAdmin { name }) = arguments.command {
        return match recover::recover_administrator(&name, &file.node.data_dir) {
            Ok(done) => {
                println!("{done}");
                ExitCode::SUCCESS
            }
            Err(error) => fail(EX_UNAVAILABLE, &format!("{error:#}")),
        };
    }
    let traces = match TraceExporter::from_config(&file, &config_dir(arguments.config.as_deref())) {
        Ok(traces) => traces,
        Err(error) => return fail(EX_CONFIG, &error),
    };
    if let Err(error) = logging::start(&file, traces.as_ref()) {
        let path = file.audit.file.as_deref().unwrap_or(Path::new(""));
        let message = format!(
            "failed to open the audit log {}: {error}; check audit.file in the configuration and that its directory is writable",
            path.display()
        );
        return fail(EX_UNAVAILABLE, &message);
    }
    restart::restore_process_name();
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        node = file.node.name,
        config = arguments.config.as_deref().and_then(Path::to_str),
        pid = std::process::id(),
        commit = warren_version::COMMIT,
        "starting Warren"
    );
    for warning in &file.sources.warnings {
        tracing::warn!("{warning}");
    }
    if file.sources.is_empty_file() {
        let path = arguments.config.as_deref().unwrap_or(Path::new(""));
        tracing::warn!(config = %path.display(), "configuration file {EMPTY_CONFIG_WARNING}");
    }
    let tls = match PeerTls::load(&file, arguments.config.as_deref()) {
        Ok(tls) => tls,
        Err(error) => return fail(EX_CONFIG, &error),
    };
    let client_tls = match client_tls(&file, arguments.config.as_deref()) {
        Ok(client_tls) => client_tls,
        Err(error) => return fail(EX_CONFIG, &error),
    };
    let started = Threads::start(file.runtime.threads);
    let (runtimes, threads) = match started.and_then(|all| Ok((all.runtimes()?, all))) {
        Ok(started) => started,
        Err(error) => return fail(EX_SOFTWARE, &error),
    };
    let files = files(&file, arguments.config.as_deref());
    let running = run(file, files, tls, client_tls, runtimes);
    let result = threads.control.block_on(running);
    threads.shutdown();
    if let Some(traces) = traces {
        traces.finish();
    }
    logging::flush();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<ConfigError>() || error.is::<DisplacedData>() => {
            fail(EX_CONFIG, &*error)
        }
        Err(error) => fail(EX_UNAVAILABLE, &*error),
    }
}

/// Runs `warren --dev`.
fn run_dev(arguments: &Arguments, environment: &Environment) -> ExitCode {
    let result = dev::run(
        &arguments.settings,
        arguments.definitions.as_deref(),
        environment,
    );
    logging::flush();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is_invalid_input() => fail(EX_CONFIG, &error),
        Err(error) => fail(EX_UNAVAILABLE, &error),
    }
}

/// Runs `warren --check`.
fn check(file: &ConfigFile, path: Option<&Path>) -> ExitCode {
    for warning in &file.sources.warnings {
        eprintln!("warren: {warning}");
    }
    if let Err(error) = check::check_config(file, path) {
        return fail(EX_CONFIG, &error);
    }
    let verdict = if file.sources.is_empty_file() {
        EMPTY_CONFIG_WARNING
    } else {
        "is valid"
    };
    let subject = path.map_or("the configuration".into(), Path::to_string_lossy);
    println!("{subject} {verdict}");
    ExitCode::SUCCESS
}

fn exit_code(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(EX_UNAVAILABLE, &format!("{error:#}")),
    }
}

fn fail(code: u8, error: &(impl std::fmt::Display + ?Sized)) -> ExitCode {
    logging::write_last(&format!("warren: {error}"));
    ExitCode::from(code)
}
