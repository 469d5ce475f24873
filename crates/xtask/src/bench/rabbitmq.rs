//! Finds or installs RabbitMQ, and starts its nodes for a benchmark.
//!
//! The nodes have default settings, with the management, stream, consistent-hash, MQTT and STOMP
//! plugins. Persistent MQTT sessions get quorum queues, to be replicated like Warren's. The nodes use
//! their own port mapper, cookie and files, so they cannot affect another RabbitMQ on this machine.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use warren_test_support::Interrupt;

use super::processes::Processes;
use super::{Broker, Ports, loopback};
use crate::cluster::process::file_tail;
use crate::cluster::{health, ports};
use crate::repository::Repository;
use crate::run::{EX_UNAVAILABLE, ExitError};
use crate::system_packages;

/// The version that is installed from conda-forge, for benchmarks and tests.
pub const VERSION: &str = "4.2.5";
/// The error if there is no RabbitMQ.
pub const MISSING: &str = "RabbitMQ was not found; install micromamba, which then fetches it, or name an installation with --rabbitmq";

pub(super) const PORTS: Ports = Ports {
    amqp: 5782,
    http: 15782,
    cluster: 25782,
};
const PORT_MAPPER_PORT: u16 = 25780;
const STARTUP_TIMEOUT: Duration = Duration::from_secs(300);
/// The server's place in the packages of conda-forge, of Debian, and of RabbitMQ itself.
const SERVER_PATHS: [&str; 3] = [
    "lib/rabbitmq/sbin/rabbitmq-server",
    "lib/rabbitmq/bin/rabbitmq-server",
    "sbin/rabbitmq-server",
];

/// An installation of RabbitMQ. Erlang is in its `bin` directory, or else on `PATH`.
#[derive(Debug)]
pub struct Installation {
    prefix: PathBuf,
    server: PathBuf,
}

impl Installation {
    /// Returns the installation in `prefix`.
    pub fn at(prefix: &Path) -> Result<Self> {
        let mut servers = SERVER_PATHS.iter().map(|path| prefix.join(path));
        let server = servers.find(|path| path.is_file()).ok_or_else(|| {
            let text = format!(
                "{} has none of {}",
                prefix.display(),
                SERVER_PATHS.join(", ")
            );
            ExitError::error(EX_UNAVAILABLE, text)
        })?;
        Ok(Self {
            prefix: prefix.to_path_buf(),
            server,
        })
    }

    /// Returns [`VERSION`] from conda-forge if micromamba can install it, or else the system's package.
    pub fn find_or_install(repository: &Repository) -> Result<Option<Self>> {
        let packages = repository.target().join("packages");
        if system_packages::on_path("micromamba") {
            system_packages::install_from_conda_forge("rabbitmq-server", VERSION, &packages)?;
        }
        let prefixes = [
            packages.join(format!("rabbitmq-server-{VERSION}")),
            "/usr".into(),
        ];
        Ok(prefixes.iter().find_map(|prefix| Self::at(prefix).ok()))
    }

    /// Starts `count` nodes with their files in `data`, and waits until they have formed a cluster.
    pub(super) fn start(
        &self,
        data: &Path,
        count: u16,
        processes: &mut Processes,
        interrupt: &Interrupt,
    ) -> Result<Broker> {
        println!("starting RabbitMQ from {}", self.prefix.display());
        let (home, started) = (data.join("rabbitmq"), Instant::now());
        fs::create_dir(&home)?;
        write_cookie(&home).context("failed to write the Erlang cookie")?;
        fs::write(
            home.join("plugins"),
            "[rabbitmq_management,rabbitmq_stream,rabbitmq_consistent_hash_exchange,rabbitmq_mqtt,rabbitmq_stomp].",
        )?;
        ports::ensure_tcp_free(&[PORT_MAPPER_PORT])?;
        processes.spawn(
            &mut self.command("epmd".as_ref(), &home),
            home.join("epmd.out"),
        )?;
        let log = |number| home.join(format!("rabbit{number}.out"));
        let pids = (1..=count)
            .map(|number| {
                processes.spawn(&mut self.node_command(&home, number, count)?, log(number))
            })
            .collect::<Result<_>>()?;
        for number in 1..=count {
            processes.wait_for(interrupt, || {
                ensure!(
                    started.elapsed() < STARTUP_TIMEOUT,
                    "rabbit{number} did not join a cluster within {} s; its last output:\n{}",
                    STARTUP_TIMEOUT.as_secs(),
                    file_tail(&log(number))
                );
                Ok(is_ready(PORTS.of_node(number), count).then_some(()))
            })?;
            println!(
                "rabbit{number} is ready after {:.1} s",
                started.elapsed().as_secs_f64()
            );
        }
        let version = processes.wait_for(interrupt, || {
            ensure!(
                started.elapsed() < STARTUP_TIMEOUT,
                "RabbitMQ did not report its version"
            );
            let overview = get(PORTS, "/api/overview").unwrap_or_default();
            Ok(overview["rabbitmq_version"].as_str().map(str::to_owned))
        })?;
        Ok(Broker {
            name: format!("RabbitMQ {version}"),
            pids,
        })
    }

    /// Writes a node's configuration, and returns the command that runs the node.
    fn node_command(&self, home: &Path, number: u16, count: u16) -> Result<Command> {
        let (own, config) = (
            PORTS.of_node(number),
            home.join(format!("rabbit{number}.conf")),
        );
        ports::ensure_tcp_free(&[
            own.amqp,
            own.stream(),
            own.mqtt(),
            own.stomp(),
            own.http,
            own.cluster,
        ])?;
        fs::write(&config, configuration(own, count))?;
        let erlang = "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}";
        let mut command = self.command(&self.server, home);
        // With this variable the script becomes the Erlang VM, so the child's CPU time is the node's.
        command.env("RUNNING_UNDER_SYSTEMD", "true");
        command
            .env("RABBITMQ_NODENAME", node_name(number))
            .env("RABBITMQ_DIST_PORT", own.cluster.to_string())
            .env("RABBITMQ_CONF_ENV_FILE", "/dev/null")
            .env("RABBITMQ_CONFIG_FILE", config)
            .env(
                "RABBITMQ_ADVANCED_CONFIG_FILE",
                home.join("advanced.config"),
            )
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", home.join("plugins"))
            .env("RABBITMQ_MNESIA_BASE", home.join("data"))
            .env("RABBITMQ_LOG_BASE", home.join("log"))
            .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", erlang);
        Ok(command)
    }

    fn command(&self, program: &Path, home: &Path) -> Command {
        let mut path = self.prefix.join("bin").into_os_string();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        let mut command = Command::new(program);
        command.current_dir(home).env_clear();
        command
            .env("PATH", path)
            .env("HOME", home)
            .env("LANG", "C.UTF-8")
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("ERL_EPMD_PORT", PORT_MAPPER_PORT.to_string());
        command
    }
}

fn node_name(number: u16) -> String {
    format!("rabbit{number}@localhost")
}

fn configuration(own: Ports, count: u16) -> String {
    let mut text = format!(
        "listeners.tcp.1 = {}\nstream.listeners.tcp.1 = {}\nmanagement.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {}\n",
        loopback(own.amqp),
        loopback(own.stream()),
        own.http
    );
    text += &format!(
        "mqtt.listeners.tcp.1 = {}\nmqtt.durable_queue_type = quorum\nstomp.listeners.tcp.1 = {}\n",
        loopback(own.mqtt()),
        loopback(own.stomp())
    );
    if count > 1 {
        text += "cluster_formation.peer_discovery_backend = classic_config\n";
        for number in 1..=count {
            text += &format!(
                "cluster_formation.classic_config.nodes.{number} = {}\n",
                node_name(number)
            );
        }
    }
    text
}

/// Writes the secret that the nodes share. Nodes that start together would race to create it.
fn write_cookie(home: &Path) -> std::io::Result<()> {
    let mut random = [0; 16];
    fs::File::open("/dev/urandom")?.read_exact(&mut random)?;
    let mut options = fs::OpenOptions::new();
    options.write(true).create_new(true).mode(0o400);
    write!(
        options.open(home.join(".erlang.cookie"))?,
        "{:X}",
        u128::from_le_bytes(random)
    )
}

fn is_ready(own: Ports, count: u16) -> bool {
    let is_listening = |port| TcpStream::connect(loopback(port)).is_ok();
    is_listening(own.amqp)
        && is_listening(own.stream())
        && is_listening(own.mqtt())
        && is_listening(own.stomp())
        && get(own, "/api/nodes").is_some_and(|nodes| running_count(&nodes) == usize::from(count))
}

fn running_count(nodes: &Value) -> usize {
    let nodes = nodes.as_array().into_iter().flatten();
    nodes.filter(|node| node["running"] == true).count()
}

fn get(node: Ports, path: &str) -> Option<Value> {
    let (_, body) = health::get(loopback(node.http), path).ok()?;
    serde_json::from_str(&body).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installation_is_found_in_each_layout() -> Result<()> {
        for path in SERVER_PATHS {
            let prefix = tempfile::tempdir()?;
            assert!(Installation::at(prefix.path()).is_err());
            let server = prefix.path().join(path);
            fs::create_dir_all(server.with_file_name(""))?;
            fs::write(&server, "")?;
            assert_eq!(Installation::at(prefix.path())?.server, server);
        }
        Ok(())
    }

    #[test]
    fn stopped_nodes_and_errors_do_not_count_as_running() {
        let nodes = serde_json::json!([{"running": true}, {"running": false}, {}]);
        assert_eq!(running_count(&nodes), 1);
        assert_eq!(running_count(&serde_json::json!({"error": "starting"})), 0);
    }
}
