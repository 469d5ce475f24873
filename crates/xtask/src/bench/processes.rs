//! The child processes of a benchmark, which end with it.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use warren_test_support::Interrupt;

use crate::cluster::process::{ProcessIdentity, file_tail};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A child that is killed with its descendants when this is dropped.
struct OwnedChild(Child);

impl Drop for OwnedChild {
    fn drop(&mut self) {
        // Once a child is reaped, its id may belong to another process.
        if matches!(self.0.try_wait(), Ok(None))
            && let Some(process) = ProcessIdentity::from_pid(self.0.id().cast_signed())
            && let Err(error) = process.kill_with_descendants()
        {
            return eprintln!("xtask: {error:#}");
        }
        let _ = self.0.wait();
    }
}

/// The servers that must keep running until this is dropped, each with its log.
#[derive(Default)]
pub struct Processes(Vec<(OwnedChild, PathBuf)>);

impl Processes {
    /// Starts a server in its own process group, so that Ctrl-C reaches only xtask. Returns its id.
    pub fn spawn(&mut self, command: &mut Command, log: PathBuf) -> Result<u32> {
        let file = fs::File::create(&log)?;
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file);
        Ok(self.adopt(spawn(command.process_group(0))?, log))
    }

    /// Takes over a server that is running. Returns its id.
    pub fn adopt(&mut self, child: Child, log: PathBuf) -> u32 {
        let id = child.id();
        self.0.push((OwnedChild(child), log));
        id
    }

    /// Runs a command to its end. Kills it if a server exits or a signal arrives first.
    pub fn run(&mut self, command: &mut Command, interrupt: &Interrupt) -> Result<ExitStatus> {
        let mut child = OwnedChild(spawn(command)?);
        self.wait_for(interrupt, || Ok(child.0.try_wait()?))
    }

    /// Polls until `poll` has a result. Fails if a server exits or a signal arrives first.
    pub fn wait_for<T>(
        &mut self,
        interrupt: &Interrupt,
        mut poll: impl FnMut() -> Result<Option<T>>,
    ) -> Result<T> {
        loop {
            std::thread::sleep(POLL_INTERVAL);
            let result = poll();
            // Ctrl-C also ends the load generator, so the signal is checked after the poll.
            interrupt.check()?;
            for (server, log) in &mut self.0 {
                if let Some(status) = server.0.try_wait()? {
                    bail!(
                        "a server exited ({status}); last lines of {}:\n{}",
                        log.display(),
                        file_tail(log)
                    );
                }
            }
            if let Some(result) = result? {
                return Ok(result);
            }
        }
    }
}

fn spawn(command: &mut Command) -> Result<Child> {
    let child = command.spawn();
    child.with_context(|| format!("failed to run {}", command.get_program().display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::process::wait_for_exit;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn drop_kills_servers_and_their_descendants() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let (log, mut processes) = (directory.path().join("log"), Processes::default());
        let server = processes.spawn(&mut shell("sleep 60 & echo $!; wait"), log.clone())?;
        let descendant: i32 = processes.wait_for(&Interrupt::none(), || {
            Ok(fs::read_to_string(&log)?.trim().parse().ok())
        })?;
        let running: Vec<_> = [server.cast_signed(), descendant]
            .into_iter()
            .filter_map(ProcessIdentity::from_pid)
            .collect();
        assert_eq!(running.len(), 2);
        drop(processes);
        assert_eq!(wait_for_exit(&running, Duration::from_secs(30)), []);
        Ok(())
    }

    #[test]
    fn exit_of_a_server_ends_the_run_with_its_log() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let mut processes = Processes::default();
        processes.spawn(&mut shell("echo disk full"), directory.path().join("log"))?;
        let result = processes.run(&mut shell("sleep 60"), &Interrupt::none());
        assert!(result.is_err_and(|error| error.to_string().contains("disk full")));
        Ok(())
    }
}
