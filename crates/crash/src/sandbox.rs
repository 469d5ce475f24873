//! Runs the test in its own network, mount and PID namespaces.
//!
//! The program re-executes itself under `unshare`. Network namespaces created inside are invisible
//! to the host. The kernel kills all processes when the first one exits, and removes the namespaces
//! with the last, so nothing is left behind even after SIGKILL.
//!
//! This requires root or unprivileged user namespaces.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use warren_test_support::{EX_INTERRUPTED, Interrupt};

const TICK: Duration = Duration::from_millis(50);
/// How long the inner process may take to exit after Ctrl-C.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments for `unshare`. `--kill-child` kills the inner processes when the outer one exits.
const UNSHARE_ARGS: [&str; 6] = [
    "--net",
    "--mount",
    "--pid",
    "--fork",
    "--kill-child",
    "--mount-proc",
];
const USER_NAMESPACE_ARGS: [&str; 2] = ["--user", "--map-root-user"];

/// The result of trying to run the test in the sandbox.
pub enum SandboxResult {
    /// The test ran and exited with this code.
    Ran(u8),
    /// The sandbox could not be created, for this reason.
    Unavailable(String),
}

/// Re-executes this program in the sandbox and waits for it to exit.
pub fn enter() -> Result<SandboxResult> {
    let mut arguments: Vec<&str> = UNSHARE_ARGS.to_vec();
    if !nix::unistd::geteuid().is_root() {
        arguments.extend(USER_NAMESPACE_ARGS);
    }
    if let Err(reason) = probe_namespaces(&arguments) {
        return Ok(SandboxResult::Unavailable(reason));
    }
    let interrupt = Interrupt::watch()?;
    let program =
        std::env::current_exe().context("failed to get the path of the warren-crash executable")?;
    let mut child = Command::new("setpriv")
        .args(["--pdeathsig", "KILL", "unshare"])
        .args(&arguments)
        .arg(program)
        .args(std::env::args_os().skip(1))
        .arg("--inside")
        .spawn()
        .context("failed to run setpriv; install util-linux")?;
    let mut interrupted_at: Option<Instant> = None;
    loop {
        if let Some(status) = child.try_wait()? {
            let code = status.code().and_then(|code| u8::try_from(code).ok());
            return Ok(SandboxResult::Ran(code.unwrap_or(EX_INTERRUPTED)));
        }
        // Ctrl-C also reaches the inner process, which then stops its nodes. A signal sent only to
        // this process does not, so kill the child after the timeout.
        if interrupt.is_set()
            && interrupted_at.get_or_insert_with(Instant::now).elapsed() > SHUTDOWN_TIMEOUT
        {
            child.kill()?;
        }
        std::thread::sleep(TICK);
    }
}

/// Checks in a short-lived sandbox that the operations needed for the test network are permitted.
fn probe_namespaces(arguments: &[&str]) -> Result<(), String> {
    let probe = "mount -t tmpfs tmpfs /run && ip netns add probe && ip link add probe type bridge \
                 && ip link add probe-a type veth peer name probe-b netns probe";
    let output = Command::new("unshare")
        .args(arguments)
        .args(["sh", "-c", probe])
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("unshare (package util-linux): {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(stderr.lines().last().unwrap_or("unshare failed").to_owned())
}
