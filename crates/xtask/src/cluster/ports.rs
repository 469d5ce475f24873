//! Checks that a node's ports are free before it starts, and identifies the process that holds a
//! busy port.

use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::Result;

use super::nodes::Node;
use crate::run::{EX_UNAVAILABLE, ExitError};

/// How long to wait for a killed node to release its ports. A process appears dead once its main
/// thread has exited, which can be before its other threads have closed the sockets.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits briefly for the nodes' ports to be free. The error names the first busy port and, if
/// visible, the process that holds it.
pub fn ensure_free(nodes: &[&Node]) -> Result<()> {
    let until = Instant::now() + RELEASE_TIMEOUT;
    loop {
        match check_free(nodes) {
            Err(_) if Instant::now() < until => std::thread::sleep(Duration::from_millis(50)),
            result => return result,
        }
    }
}

/// Returns the variables that turn off the node's optional listeners whose ports are in use, and prints
/// a line for each. Many machines already run an MQTT broker.
pub fn disable_busy_listeners(node: &Node) -> Vec<(String, &'static str)> {
    let mut variables = Vec::new();
    for (section, address) in &node.optional {
        if TcpListener::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
            let holder = owning_process(address.port(), "tcp");
            println!(
                "{} starts without {section}.listen: {address} is in use by {}",
                node.name,
                holder.as_deref().unwrap_or("another program")
            );
            variables.push((format!("WARREN_{}_LISTEN", section.to_uppercase()), "[]"));
        }
    }
    variables
}

/// Fails if one of these TCP ports on loopback cannot be used.
pub fn ensure_tcp_free(ports: &[u16]) -> Result<()> {
    for &port in ports {
        if let Err(error) = TcpListener::bind(("127.0.0.1", port)) {
            let remedy = owning_process(port, "tcp").map(|holder| format!("; stop {holder}"));
            let text = format!(
                "failed to bind 127.0.0.1:{port}: {error}{}",
                remedy.unwrap_or_default()
            );
            return Err(ExitError::error(EX_UNAVAILABLE, text));
        }
    }
    Ok(())
}

fn check_free(nodes: &[&Node]) -> Result<()> {
    for node in nodes {
        let tcp = |address: SocketAddr| TcpListener::bind(address).map(drop);
        let ports = [
            ("AMQP", node.amqp, "tcp", tcp(node.amqp)),
            ("HTTP", node.http, "tcp", tcp(node.http)),
            (
                "cluster",
                node.cluster,
                "udp",
                UdpSocket::bind(node.cluster).map(drop),
            ),
        ];
        for (listener, address, protocol, bound) in ports {
            let Err(error) = bound else { continue };
            let cause = if error.kind() == ErrorKind::AddrInUse {
                let holder = owning_process(address.port(), protocol);
                format!(
                    "is in use by {}",
                    holder.as_deref().unwrap_or("another program")
                )
            } else {
                format!("cannot be used: {error}")
            };
            let text = format!(
                "{}'s {listener} address {address} ({protocol}) {cause}; stop that program or edit {}",
                node.name,
                node.config.display()
            );
            return Err(ExitError::error(EX_UNAVAILABLE, text));
        }
    }
    Ok(())
}

/// Describes the process that listens on `port`, if `/proc` shows it to the current user.
fn owning_process(port: u16, protocol: &str) -> Option<String> {
    let tables = [
        format!("/proc/net/{protocol}"),
        format!("/proc/net/{protocol}6"),
    ];
    let sockets: Vec<String> = tables
        .iter()
        .filter_map(|path| fs::read_to_string(path).ok())
        .flat_map(|table| inodes(&table, port, protocol))
        .collect();
    let processes = fs::read_dir("/proc").ok()?.flatten();
    for process in processes.filter(|entry| {
        entry
            .file_name()
            .to_string_lossy()
            .bytes()
            .all(|byte| byte.is_ascii_digit())
    }) {
        let files = fs::read_dir(process.path().join("fd"))
            .into_iter()
            .flatten()
            .flatten();
        let is_socket = |link: std::path::PathBuf| {
            sockets
                .iter()
                .any(|inode| link.to_string_lossy() == format!("socket:[{inode}]"))
        };
        if files
            .filter_map(|file| fs::read_link(file.path()).ok())
            .any(is_socket)
        {
            let line = fs::read(process.path().join("cmdline")).unwrap_or_default();
            let line = String::from_utf8_lossy(&line).replace('\0', " ");
            return Some(format!(
                "process {} ({})",
                process.file_name().to_string_lossy(),
                line.trim().chars().take(120).collect::<String>()
            ));
        }
    }
    None
}

/// Returns the socket inodes for `port` in a `/proc/net/{tcp,udp}` table: listening sockets for
/// TCP, all sockets for UDP.
fn inodes(table: &str, port: u16, protocol: &str) -> Vec<String> {
    const LISTEN: &str = "0A";
    let wanted = format!(":{port:04X}");
    let rows = table
        .lines()
        .skip(1)
        .map(|line| line.split_whitespace().collect::<Vec<_>>());
    let matching = rows.filter(|fields| {
        fields.get(1).is_some_and(|local| local.ends_with(&wanted))
            && (protocol == "udp" || fields.get(3).is_some_and(|state| *state == LISTEN))
    });
    matching
        .filter_map(|fields| fields.get(9).map(ToString::to_string))
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn busy_port_reports_owning_process() {
        let own = format!("process {} (", std::process::id());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let found = owning_process(listener.local_addr().unwrap().port(), "tcp").unwrap();
        assert!(found.starts_with(&own), "{found}");
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let found = owning_process(socket.local_addr().unwrap().port(), "udp").unwrap();
        assert!(found.starts_with(&own), "{found}");
    }

    #[test]
    fn only_busy_optional_listeners_are_disabled() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let node = Node {
            number: 1,
            name: "node1".to_owned(),
            config: "c.toml".into(),
            data: "d".into(),
            amqp: any,
            http: any,
            cluster: any,
            optional: vec![("mqtt", any), ("web_mqtt", listener.local_addr().unwrap())],
        };
        assert_eq!(
            disable_busy_listeners(&node),
            [("WARREN_WEB_MQTT_LISTEN".to_owned(), "[]")]
        );
    }

    #[test]
    fn ensure_free_fails_only_while_port_stays_busy() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = listener.local_addr().unwrap();
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let node = |amqp| Node {
            number: 1,
            name: "node1".to_owned(),
            config: "c.toml".into(),
            data: "d".into(),
            amqp,
            http: any,
            cluster: any,
            optional: Vec::new(),
        };
        let text = ensure_free(&[&node(taken)]).unwrap_err().to_string();
        assert!(
            text.starts_with(&format!(
                "node1's AMQP address {taken} (tcp) is in use by process "
            )),
            "{text}"
        );
        assert!(ensure_free(&[&node(any)]).is_ok());
        let releaser = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(300));
            drop(listener);
        });
        assert!(
            ensure_free(&[&node(taken)]).is_ok(),
            "the port is released within the timeout"
        );
        releaser.join().unwrap();
    }
}
