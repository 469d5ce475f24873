//! Background jobs for the checks. A job writes its output to a log file, which is printed when the
//! job has finished.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, bail};

use crate::cluster::process::ProcessIdentity;
use crate::repository::Repository;

/// Number of log lines included in a failure. Enough for the summaries of pytest and the simulator.
const LAST_LINES: usize = 12;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);
/// The length of the log line in a progress message.
const PROGRESS_CHARS: usize = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A child process that runs in the background.
pub struct BackgroundJob {
    name: String,
    log: PathBuf,
    child: Child,
    started_at: SystemTime,
}

impl BackgroundJob {
    /// Starts `command`. `name` is used in messages and for the log file in the target directory.
    pub fn start(repository: &Repository, name: &str, command: &mut Command) -> Result<Self> {
        let log = repository.target().join(format!("{name}.log"));
        let file =
            File::create(&log).with_context(|| format!("failed to create {}", log.display()))?;
        println!("{name} started in the background; log: {}", log.display());
        command.stdout(file.try_clone()?).stderr(file);
        let child = command.spawn().with_context(|| {
            format!("failed to run {}", command.get_program().to_string_lossy())
        })?;
        Ok(Self {
            name: name.to_owned(),
            log,
            child,
            started_at: SystemTime::now(),
        })
    }

    /// Returns the time from the job's start to its last output. The job may have exited long
    /// before the caller waits for it.
    pub fn duration(&self) -> Duration {
        let written = fs::metadata(&self.log).and_then(|log| log.modified());
        let since = |time: SystemTime| time.duration_since(self.started_at).ok();
        written.ok().and_then(since).unwrap_or_default()
    }

    /// Kills the job and its descendants. Returns false if it had already exited.
    pub fn abort(&mut self) -> Result<bool> {
        let Some(running) = ProcessIdentity::from_pid(i32::try_from(self.child.id())?) else {
            return Ok(false);
        };
        running.kill_with_descendants()?;
        self.child.wait()?;
        Ok(true)
    }

    /// Waits for the job to exit and prints its log.
    pub fn finish(&mut self) -> Result<()> {
        let result = self.wait();
        println!("{}:\n{}", self.name, fs::read_to_string(&self.log)?);
        result
    }

    /// Waits for the job to exit. On failure, the error includes the last lines of its log.
    pub fn wait(&mut self) -> Result<()> {
        let status = self.wait_with_progress()?;
        if !status.success() {
            let log = fs::read_to_string(&self.log)?;
            let before = log.lines().count().saturating_sub(LAST_LINES);
            let last: Vec<&str> = log.lines().skip(before).collect();
            bail!("{} failed with {status}\n{}", self.name, last.join("\n"));
        }
        Ok(())
    }

    /// Waits for the job to exit, and prints the last line of its log once a minute.
    fn wait_with_progress(&mut self) -> Result<ExitStatus> {
        let mut printed_at = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            if printed_at.elapsed() >= PROGRESS_INTERVAL {
                let log = fs::read(&self.log)?;
                let log = String::from_utf8_lossy(&log);
                let last: String = log
                    .lines()
                    .next_back()
                    .unwrap_or_default()
                    .chars()
                    .take(PROGRESS_CHARS)
                    .collect();
                println!("{} is running: {last}", self.name);
                printed_at = Instant::now();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Returns a command that runs at idle priority, so that it does not disturb tests of real
/// processes.
pub fn idle_priority(repository: &Repository, program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = repository.command("chrt");
    command.args(["--idle", "0"]).arg(program);
    command
}

/// Wraps `command` in a new network namespace that has only a loopback interface, so that its
/// servers can use ports that are taken on the host. Returns `None` if the system does not allow
/// this.
pub fn in_network_namespace(command: &Command) -> Option<Command> {
    let unshared_shell = |args: &[&str]| {
        let mut unshare = Command::new("unshare");
        unshare.args(["--user", "--map-current-user", "--keep-caps", "--net", "--"]);
        unshare.args(["sh", "-c"]).args(args);
        unshare
    };
    let up = "ip link set lo up";
    let allowed = unshared_shell(&[up]).stderr(Stdio::null()).status();
    if !allowed.is_ok_and(|status| status.success()) {
        return None;
    }
    let mut inside = unshared_shell(&[&format!("{up} && exec \"$@\""), "sh"]);
    inside.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => inside.env(name, value),
            None => inside.env_remove(name),
        };
    }
    if let Some(directory) = command.get_current_dir() {
        inside.current_dir(directory);
    }
    Some(inside)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::cluster::process::wait_for_exit;

    #[test]
    fn network_namespace_can_bind_port_taken_on_host() -> Result<()> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        let port = listener.local_addr()?.port().to_string();
        let mut listen = Command::new("python3");
        let bind =
            "import os, socket; socket.create_server(('127.0.0.1', int(os.environ['PORT'])))";
        listen.args(["-c", bind]).env("PORT", port);
        assert!(!listen.stderr(Stdio::null()).status()?.success());
        if let Some(mut inside) = in_network_namespace(&listen) {
            assert!(inside.status()?.success());
        }
        Ok(())
    }

    #[test]
    fn network_namespace_keeps_variables_removed() -> Result<()> {
        let mut without_home = Command::new("sh");
        without_home
            .args(["-c", "test -z \"$HOME\""])
            .env_remove("HOME");
        let mut command = in_network_namespace(&without_home).unwrap_or(without_home);
        assert!(command.status()?.success());
        Ok(())
    }

    fn start_in(target: &Path, script: &str) -> Result<BackgroundJob> {
        let repository = Repository {
            root: target.to_path_buf(),
            binaries: target.join("release"),
        };
        let mut shell = idle_priority(&repository, "sh");
        BackgroundJob::start(&repository, "sh", shell.args(["-c", script]))
    }

    #[test]
    fn abort_kills_descendants() -> Result<()> {
        let target = tempfile::tempdir()?;
        let pipe = target.path().join("pid");
        crate::run::execute(Command::new("mkfifo").arg(&pipe))?;
        let script = "(sleep 60 & echo $! >pid; wait) & wait";
        let mut job = start_in(target.path(), script)?;
        let pid = fs::read_to_string(pipe)?.trim().parse()?;
        let grandchild = ProcessIdentity::from_pid(pid).context("the grandchild exited early")?;
        assert!(job.abort()?);
        assert_eq!(wait_for_exit(&[grandchild], Duration::from_secs(20)), []);
        Ok(())
    }

    #[test]
    fn abort_after_exit_keeps_failure() -> Result<()> {
        let target = tempfile::tempdir()?;
        let mut job = start_in(target.path(), "false")?;
        let running = Vec::from_iter(ProcessIdentity::from_pid(i32::try_from(job.child.id())?));
        wait_for_exit(&running, Duration::from_secs(20));
        assert!(!job.abort()?);
        assert!(job.wait().is_err());
        Ok(())
    }

    #[test]
    fn failed_job_reports_end_of_log() -> Result<()> {
        let target = tempfile::tempdir()?;
        let start = |script: &str| start_in(target.path(), script);
        assert!(start("true")?.finish().is_ok());
        let failed = start("seq 99; false")?
            .wait()
            .map_err(|error| error.to_string());
        let text = failed.err().unwrap_or_default();
        assert!(
            text.starts_with("sh failed with exit status: 1\n88\n") && text.ends_with("\n99"),
            "{text}"
        );
        Ok(())
    }
}
