//! The commands with which scripts wait for a node, take it out of service and stop it.
//!
//! RabbitMQ's `drain` ends when the node restarts, and preStop hooks rely on that. It therefore
//! suspends the listeners, and is not `cluster drain`, which moves replicas and is permanent.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use serde_json::json;

use super::{Context, Options, cluster, connection, listing, probes};
use crate::client::{Method, segment};
use crate::failure::Failure;

const SUSPENSION: &str = "/api/listeners/suspension";
/// RabbitMQ's default timeout of `wait`.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// RabbitMQ's default timeout of `await_online_quorum_plus_one` and `shutdown`.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// The commands around a node's start and stop.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub enum Lifecycle {
    /// Wait until the node has started, as rabbitmqctl does.
    #[command(after_help = "Example: warrenctl wait --pid 1 --timeout 60")]
    Wait {
        /// Not read: Warren writes no PID file, and the node itself is asked.
        pid_file: Option<PathBuf>,
        /// Fail as soon as this process has exited.
        #[arg(long, short = 'P', conflicts_with = "pid_file")]
        pid: Option<u32>,
    },
    /// Wait until the node can stop without a loss of quorum, as rabbitmq-upgrade does.
    #[command(after_help = "Example: warrenctl await_online_quorum_plus_one -t 600")]
    #[command(alias = "await_online_synchronized_mirror")]
    AwaitOnlineQuorumPlusOne,
    /// Suspend the node's listeners and close its connections; `cluster drain` moves its replicas.
    #[command(after_help = "Example: warrenctl drain")]
    Drain,
    /// Refuse new AMQP and stream connections on the node, until it restarts.
    #[command(after_help = "Example: warrenctl suspend_listeners")]
    SuspendListeners,
    /// Accept connections again after `drain` or `suspend_listeners`.
    #[command(
        after_help = "Example: warrenctl resume_listeners",
        visible_alias = "revive"
    )]
    ResumeListeners,
    /// Return all leaderships to their preferred nodes, as rabbitmq-queues does.
    #[command(
        after_help = "Example: warrenctl rebalance all",
        visible_alias = "post_upgrade"
    )]
    Rebalance {
        /// Queue type. All types share their leaders, so each choice moves all of them.
        #[arg(value_parser = ["all", "quorum", "classic", "stream"])]
        kind: Option<String>,
    },
    /// Stop the node on this machine, and wait until its process has exited.
    #[command(after_help = "Example: warrenctl shutdown", visible_alias = "stop")]
    Shutdown {
        /// Not read: the node itself is asked.
        pid_file: Option<PathBuf>,
        /// Wait for the exit, which is the default.
        #[arg(long, overrides_with = "no_wait")]
        wait: bool,
        /// Return as soon as the node has accepted the request.
        #[arg(long = "no-wait")]
        no_wait: bool,
    },
    /// Set the node's log level until its next restart.
    #[command(after_help = "Example: warrenctl set_log_level debug")]
    SetLogLevel {
        /// The new level.
        #[arg(value_parser = ["debug", "info", "warning", "error"])]
        level: String,
    },
}

/// Runs one of these commands.
pub fn run(context: &Context, command: &Lifecycle, options: &Options) -> Result<(), Failure> {
    let timeout = |default| options.timeout.unwrap_or(default);
    match command {
        Lifecycle::Wait { pid, pid_file: _ } => wait(context, *pid, timeout(WAIT_TIMEOUT)),
        Lifecycle::AwaitOnlineQuorumPlusOne => {
            cluster::stop::await_not_critical(context, timeout(STOP_TIMEOUT))
        }
        Lifecycle::Drain => drain(context),
        Lifecycle::SuspendListeners => suspend(context),
        Lifecycle::ResumeListeners => {
            context.send_change(Method::Delete, SUSPENSION, None, "client listeners resumed")
        }
        Lifecycle::Rebalance { kind: _ } => {
            let done = "moving leaderships to the preferred nodes";
            context.send_change(Method::Post, "/api/rebalance/queues", None, done)
        }
        Lifecycle::Shutdown {
            pid_file,
            no_wait,
            wait: _,
        } => shutdown(
            context,
            pid_file.as_deref(),
            !no_wait,
            timeout(STOP_TIMEOUT),
        ),
        Lifecycle::SetLogLevel { level } => {
            let path = format!(
                "/api/nodes/{}/log-level",
                segment(&probes::node_name(context)?)
            );
            let body = json!({"level": if level == "warning" { "warn" } else { level }});
            context.send_change(
                Method::Put,
                &path,
                Some(&body),
                &format!("log level set to {level}"),
            )
        }
    }
}

fn wait(context: &Context, pid: Option<u32>, timeout: Duration) -> Result<(), Failure> {
    cluster::poll_until(context, timeout, "the node is ready", || {
        if let Some(pid) = pid.filter(|pid| !Path::new(&format!("/proc/{pid}")).exists()) {
            return Err(Failure::Unavailable(format!(
                "process {pid} is not running"
            )));
        }
        match probes::why_not_running(context) {
            Err(Failure::Unavailable(reason)) => Ok(Some(reason)),
            other => other,
        }
    })
}

fn suspend(context: &Context) -> Result<(), Failure> {
    context.send_change(Method::Put, SUSPENSION, None, "client listeners suspended")
}

fn drain(context: &Context) -> Result<(), Failure> {
    suspend(context)?;
    let (node, path) = (probes::node_name(context)?, "/api/connections");
    let response = context.client.get(path, &[])?;
    let own = listing::rows(&response, path)?
        .iter()
        .filter(|row| row["node"] == node);
    for name in own.filter_map(|row| row["name"].as_str()) {
        match connection::close(context, name, "Node was put into maintenance mode") {
            // The connection may have closed after it was listed.
            Ok(()) | Err(Failure::Data(_)) => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

fn shutdown(
    context: &Context,
    pid_file: Option<&Path>,
    waits: bool,
    timeout: Duration,
) -> Result<(), Failure> {
    // `stop node2` must not stop this node.
    if let Some(word) = pid_file.filter(|path| path.components().count() == 1) {
        let word = word.display();
        return Err(Failure::Usage(format!(
            "'{word}' is not the path of a PID file; this command stops only the node on this machine"
        )));
    }
    let node = context.client.local_node().ok_or_else(|| {
        Failure::Usage("only the local socket can stop a node; run `rabbitmqctl shutdown` beside it without a login, or send it SIGTERM".to_owned())
    })?;
    node.stop(waits, timeout)?;
    context.print_status(if waits {
        "the node has stopped"
    } else {
        "the node is stopping"
    });
    Ok(())
}
