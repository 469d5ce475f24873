//! The health checks and node queries of rabbitmq-diagnostics. A failed check exits with 69.

use clap::Subcommand;
use serde_json::{Value, json};
use warren_api_types::cluster::Log;
use warren_api_types::doctor::Alarms;

use super::command::Vhost;
use super::{Context, check, listing};
use crate::client::{Method, Request, segment};
use crate::failure::Failure;
use crate::output;

/// Passes on a drained node, as RabbitMQ's checks of a running node do.
const RUNNING: &str = "/api/health?allow_drained=true";

/// The commands that only query a node.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub enum Probe {
    /// Check that the node has started and has a quorum.
    #[command(after_help = "Example: warrenctl node_health_check")]
    NodeHealthCheck,
    /// Check that no node has a memory or disk alarm.
    #[command(after_help = "Example: warrenctl check_alarms")]
    CheckAlarms,
    /// Check that the virtual hosts are available on the node.
    #[command(after_help = "Example: warrenctl check_virtual_hosts")]
    CheckVirtualHosts,
    /// Check that the node listens on a port.
    #[command(after_help = "Example: warrenctl check_port_listener 5672")]
    CheckPortListener {
        /// Port number.
        port: u16,
    },
    /// Check that the node has a listener for a protocol.
    #[command(after_help = "Example: warrenctl check_protocol_listener amqp")]
    CheckProtocolListener {
        /// Protocol, such as amqp, amqp/ssl, http or stream.
        protocol: String,
    },
    /// Check that none of the node's certificates expires soon.
    #[command(
        after_help = "Example: warrenctl check_certificate_expiration --within 2 --unit days"
    )]
    CheckCertificateExpiration {
        /// Length of the period.
        #[arg(long, default_value_t = 4)]
        within: u32,
        /// Unit of the period.
        #[arg(long, default_value = "weeks", value_parser = ["days", "weeks", "months", "years"])]
        unit: String,
    },
    /// Check that the node belongs to a cluster.
    #[command(after_help = "Example: warrenctl check_if_metadata_store_is_initialized")]
    CheckIfMetadataStoreIsInitialized,
    /// Check that the cluster has a virtual host and a user.
    #[command(after_help = "Example: warrenctl check_if_metadata_store_is_initialized_with_data")]
    CheckIfMetadataStoreIsInitializedWithData,
    /// Check that quorum queues have a leader.
    #[command(
        after_help = "Example: warrenctl check_for_quorum_queues_without_an_elected_leader '.*'"
    )]
    CheckForQuorumQueuesWithoutAnElectedLeader {
        #[command(flatten)]
        vhost: Vhost,
        /// Check all virtual hosts.
        #[arg(long = "across-all-vhosts")]
        across_all_vhosts: bool,
        /// Regular expression for the queue names.
        #[arg(default_value = ".*")]
        pattern: String,
    },
    /// Check that as many nodes are up as the node's configuration lists.
    #[command(after_help = "Example: warrenctl has_reached_target_cluster_size")]
    HasReachedTargetClusterSize,
    /// Print whether the node has started and has a quorum.
    #[command(after_help = "Example: warrenctl is_running")]
    IsRunning,
    /// Print whether the node is still starting or waiting for a quorum.
    #[command(after_help = "Example: warrenctl is_booting")]
    IsBooting,
    /// List the memory and disk alarms of all nodes.
    #[command(after_help = "Example: warrenctl alarms")]
    Alarms,
    /// List the node's listeners.
    #[command(after_help = "Example: warrenctl listeners")]
    Listeners,
    /// Print the RabbitMQ version that the node is compatible with.
    #[command(after_help = "Example: warrenctl server_version")]
    ServerVersion,
    /// Show the node's memory use in bytes.
    #[command(after_help = "Example: warrenctl memory_breakdown")]
    MemoryBreakdown,
    /// Print the last lines of the node's log.
    #[command(after_help = "Example: warrenctl log_tail -N 100")]
    LogTail {
        /// Number of lines, at most 1000.
        #[arg(long, short = 'N', default_value_t = 50)]
        number: u16,
    },
}

/// Runs a probe.
pub fn run(context: &Context, probe: &Probe) -> Result<(), Failure> {
    let check = |name: &str| require(context, &format!("/api/health/checks/{name}"));
    match probe {
        Probe::NodeHealthCheck => check_running(context),
        Probe::CheckAlarms => check("alarms"),
        Probe::CheckVirtualHosts => check("virtual-hosts"),
        Probe::CheckPortListener { port } => check(&format!("port-listener/{port}")),
        Probe::CheckProtocolListener { protocol } => {
            check(&format!("protocol-listener/{}", segment(protocol)))
        }
        Probe::CheckCertificateExpiration { within, unit } => {
            check(&format!("certificate-expiration/{within}/{unit}"))
        }
        Probe::CheckIfMetadataStoreIsInitialized => check("metadata-store/initialized"),
        Probe::CheckIfMetadataStoreIsInitializedWithData => {
            check("metadata-store/initialized/with-data")
        }
        Probe::CheckForQuorumQueuesWithoutAnElectedLeader {
            vhost,
            across_all_vhosts,
            pattern,
        } => {
            let scope = match across_all_vhosts {
                true => "all-vhosts".to_owned(),
                false => format!("vhost/{}", segment(&vhost.vhost)),
            };
            let pattern = segment(pattern);
            check(&format!(
                "quorum-queues-without-elected-leaders/{scope}/pattern/{pattern}"
            ))
        }
        Probe::HasReachedTargetClusterSize => check("reached-target-cluster-size"),
        Probe::IsRunning | Probe::IsBooting => {
            let reason = why_not_running(context)?;
            let message = reason
                .as_deref()
                .unwrap_or("the node is fully booted and running");
            let is_true = reason.is_none() == matches!(probe, Probe::IsRunning);
            let result = json!({"result": is_true, "message": message});
            context.print_text(&result, || format!("{message}\n"))
        }
        Probe::Alarms => alarms(context),
        Probe::Listeners => listeners(context),
        Probe::ServerVersion => {
            let version = context.client.get("/api/version", &[])?;
            context.print_text(&version, || format!("{}\n", output::cell(&version)))
        }
        Probe::MemoryBreakdown => {
            let path = format!("/api/nodes/{}/memory", segment(&node_name(context)?));
            context.print_object(&context.client.get(&path, &[])?["memory"])
        }
        Probe::LogTail { number } => {
            let log = context
                .client
                .get_typed::<Log>("/api/log", &[("limit", &number.to_string())])?;
            let lines = log
                .lines
                .iter()
                .map(|line| output::cell_of(&line.text) + "\n");
            context.print_text(&log.json, || lines.collect())
        }
    }
}

/// Succeeds if the process responds. Liveness probes use it, so it must not depend on a quorum.
pub fn ping(context: &Context) -> Result<(), Failure> {
    context.client.get("/api/version", &[])?;
    context.print_text(&json!({"result": "ok"}), || "Ping succeeded\n".to_owned())
}

/// Fails unless the node has started and has a quorum.
pub fn check_running(context: &Context) -> Result<(), Failure> {
    require(context, RUNNING)
}

/// Returns why the node cannot serve clients, apart from being drained.
pub fn why_not_running(context: &Context) -> Result<Option<String>, Failure> {
    Ok(check::fetch::<()>(&context.client, RUNNING)?.reason)
}

/// Returns the name of the selected node.
pub fn node_name(context: &Context) -> Result<String, Failure> {
    let overview = context.client.get("/api/overview", &[])?;
    Ok(overview["node"].as_str().unwrap_or_default().to_owned())
}

/// Prints a check's result with its details, and fails unless it passed.
fn require(context: &Context, path: &str) -> Result<(), Failure> {
    let response = context.client.send_raw(&Request::new(Method::Get, path))?;
    let failed = serde_json::from_str::<Value>(&response.text).ok();
    let Some(failed) = failed.filter(|_| response.status == 503) else {
        return context.print_object(&context.client.parse_response(response)?);
    };
    context.print_object(&failed)?;
    let reason = output::cell(&failed["reason"]);
    Err(Failure::Unhealthy(format!("health check failed: {reason}")))
}

fn alarms(context: &Context) -> Result<(), Failure> {
    let result = check::fetch::<Alarms>(&context.client, "/api/health/checks/alarms")?;
    let alarms = result.details.alarms;
    context.print_text(&json!({"result": "ok", "alarms": alarms}), || {
        if alarms.is_empty() {
            return "The node reported no alarms\n".to_owned();
        }
        let lines = alarms
            .iter()
            .map(|alarm| format!("{} alarm on node {}\n", alarm.resource, alarm.node));
        lines.collect()
    })
}

/// Returns the selected node's listeners.
pub fn own_listeners(context: &Context) -> Result<Vec<Value>, Failure> {
    let overview = context.client.get("/api/overview", &[])?;
    let all = listing::rows(&overview["listeners"], "/api/overview")?.iter();
    Ok(all
        .filter(|listener| listener["node"] == overview["node"])
        .cloned()
        .collect())
}

fn listeners(context: &Context) -> Result<(), Failure> {
    let mut listeners = own_listeners(context)?;
    for listener in &mut listeners {
        listener["interface"] = listener["ip_address"].clone();
    }
    let line = |listener: &Value| {
        let [interface, port, protocol] =
            ["interface", "port", "protocol"].map(|field| output::cell(&listener[field]));
        format!("Interface: {interface}, port: {port}, protocol: {protocol}\n")
    };
    context.print_text(&json!({"result": "ok", "listeners": listeners}), || {
        listeners.iter().map(line).collect()
    })
}
