//! Starts one mosquitto process, without persistence, on the MQTT port of RabbitMQ's first node.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use warren_test_support::Interrupt;

use super::processes::Processes;
use super::{Broker, loopback, rabbitmq};
use crate::cluster::ports;

const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts `program` with its files in `data`, and waits until it listens.
pub(super) fn start(
    program: &Path,
    data: &Path,
    processes: &mut Processes,
    interrupt: &Interrupt,
) -> Result<Broker> {
    let (port, config) = (rabbitmq::PORTS.mqtt(), data.join("mosquitto.conf"));
    ports::ensure_tcp_free(&[port])?;
    // The limit on messages in flight equals Warren's default `mqtt.prefetch`.
    let settings = "allow_anonymous true\nset_tcp_nodelay true\nmax_queued_messages 0\nmax_inflight_messages 100\n";
    fs::write(&config, format!("listener {port} 127.0.0.1\n{settings}"))?;
    let mut command = Command::new(program);
    command.arg("-c").arg(&config);
    let pid = processes.spawn(&mut command, data.join("mosquitto.out"))?;
    let started = Instant::now();
    processes.wait_for(interrupt, || {
        ensure!(
            started.elapsed() < STARTUP_TIMEOUT,
            "mosquitto did not listen on port {port}"
        );
        Ok(TcpStream::connect(loopback(port)).is_ok().then_some(()))
    })?;
    Ok(Broker {
        name: "mosquitto".to_owned(),
        pids: vec![pid],
    })
}
