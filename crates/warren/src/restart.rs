//! Restarts the server within its process, so that the node starts again from the data on disk.

use crate::telemetry::logging;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::{env, fs};

/// Leads to the running program even after its file has been replaced or deleted.
const RUNNING_PROGRAM: &str = "/proc/self/exe";
const PROCESS_NAME: &str = "/proc/self/comm";

/// Executes the running program again. Returns only on failure.
///
/// A file that has replaced the program is not used: the operator chooses when to upgrade.
pub(crate) fn restart() -> anyhow::Error {
    tracing::warn!("restarting");
    logging::flush();
    execute(None)
}

/// Makes the allocator of a small node return freed pages at once. Those of one second of large
/// messages would not fit above its memory ceiling. jemalloc reads its options before `main`.
pub(crate) fn configure_allocator() {
    const OPTIONS: &str = "_RJEM_MALLOC_CONF";
    let is_small = crate::memory::available().is_some_and(|bytes| bytes < 1 << 30);
    if is_small && env::var_os(OPTIONS).is_none() {
        let error = execute(Some((OPTIONS, "dirty_decay_ms:0")));
        eprintln!("warren: keeping the allocator's default options: {error:#}");
    }
}

fn execute(variable: Option<(&str, &str)>) -> anyhow::Error {
    // The kernel reports a replaced file under a name that does not exist.
    let program = env::current_exe().ok().filter(|path| path.exists());
    let program = program.unwrap_or_else(|| PathBuf::from(RUNNING_PROGRAM));
    let (mut command, mut arguments) = (std::process::Command::new(&program), env::args_os());
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    let error = anyhow::Error::from(command.args(arguments).envs(variable).exec());
    error.context(format!("failed to restart {}", program.display()))
}

/// Gives the process its usual name if it was started through [`RUNNING_PROGRAM`], so that tools such
/// as `pidof` still find it.
pub(crate) fn restore_process_name() {
    if fs::read(PROCESS_NAME).is_ok_and(|name| name == b"exe\n")
        && let Err(error) = fs::write(PROCESS_NAME, env!("CARGO_PKG_NAME"))
    {
        tracing::debug!(%error, "failed to set the name of the process");
    }
}
