//! The test network. Each node runs in its own network namespace with two links: one to its peers
//! and one to its clients.
//!
//! ```text
//!  node1 ── peers0 ──┐
//!  node2 ── peers0 ──┼── bridge peers      10.77.0.N  QUIC between nodes
//!  node3 ── peers0 ──┘
//!  nodeN ── clients0 ─── bridge clients    10.77.1.N  AMQP and HTTP
//! ```
//!
//! The test itself has the address 10.77.1.100.
//!
//! A partition detaches the node's port from the bridge. Packets are then dropped silently in both
//! directions, as with a failed switch. Without permission to create namespaces, the nodes listen
//! on free loopback ports and partitions are not possible.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};

/// Number of nodes with clients. Without an operator there are no others.
pub const NODES: usize = 3;
/// Number of nodes that an operator has, including those without clients.
pub const NODES_MAX: usize = 5;

/// The listen addresses of a node.
#[derive(Debug, Clone, Copy)]
pub struct Addresses {
    /// AMQP listener.
    pub amqp: SocketAddr,
    /// Stream protocol listener.
    pub stream: SocketAddr,
    /// HTTP API listener.
    pub http: SocketAddr,
    /// Listener for peer links.
    pub cluster: SocketAddr,
}

/// The network that connects the nodes and clients.
#[derive(Debug)]
pub enum Network {
    /// Each node has its own network namespace.
    Namespaces,
    /// All nodes listen on loopback, at these addresses.
    Loopback(Vec<Addresses>),
}

impl Network {
    /// Creates the namespaces, bridges and links. Must run inside the [sandbox](crate::sandbox).
    pub fn namespaces(count: usize) -> Result<Self> {
        // `ip netns` stores its names under /run. A private tmpfs hides them from the host.
        run("mount", "-t tmpfs tmpfs /run")?;
        run("ip", "link set lo up")?;
        for bridge in ["peers", "clients"] {
            run("ip", &format!("link add {bridge} type bridge"))?;
            run("ip", &format!("link set {bridge} up"))?;
        }
        run("ip", "addr add 10.77.1.100/24 dev clients")?;
        for node in 1..=count {
            run("ip", &format!("netns add node{node}"))?;
            run("ip", &format!("-n node{node} link set lo up"))?;
            for (net, bridge) in ["peers", "clients"].into_iter().enumerate() {
                let (inner, outer) = (format!("{bridge}0"), format!("{bridge}{node}"));
                run(
                    "ip",
                    &format!("link add {outer} type veth peer name {inner} netns node{node}"),
                )?;
                run("ip", &format!("link set {outer} master {bridge} up"))?;
                run(
                    "ip",
                    &format!("-n node{node} addr add 10.77.{net}.{node}/24 dev {inner}"),
                )?;
                run("ip", &format!("-n node{node} link set {inner} up"))?;
            }
        }
        Ok(Self::Namespaces)
    }

    /// Chooses loopback ports that are currently free.
    pub fn loopback(count: usize) -> Result<Self> {
        // Keep the sockets open until all ports are chosen, so that no port is chosen twice.
        let (mut tcp, mut udp) = (Vec::new(), Vec::new());
        let mut nodes = Vec::new();
        for _ in 0..count {
            let mut listener = || -> Result<SocketAddr> {
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
                let address = listener.local_addr()?;
                tcp.push(listener);
                Ok(address)
            };
            let (amqp, stream, http) = (listener()?, listener()?, listener()?);
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
            let cluster = socket.local_addr()?;
            udp.push(socket);
            nodes.push(Addresses {
                amqp,
                stream,
                http,
                cluster,
            });
        }
        Ok(Self::Loopback(nodes))
    }

    /// Returns the addresses of the node with this index.
    pub fn addresses(&self, node: usize) -> Addresses {
        match self {
            Self::Namespaces => {
                let at = |net: u8, port: u16| {
                    let host = u8::try_from(node + 1).unwrap_or(u8::MAX);
                    SocketAddr::from((Ipv4Addr::new(10, 77, net, host), port))
                };
                Addresses {
                    amqp: at(1, 5672),
                    stream: at(1, 5552),
                    http: at(1, 15672),
                    cluster: at(0, 7671),
                }
            }
            Self::Loopback(nodes) => nodes[node],
        }
    }

    /// Returns a command that runs `program` in a node's namespace. The child is killed when this
    /// process exits.
    pub fn command(&self, node: usize, program: &Path) -> Command {
        let mut args: Vec<String> = Vec::new();
        if let Self::Namespaces = self {
            args.push("nsenter".to_owned());
            args.push(format!("--net=/run/netns/node{}", node + 1));
            args.push("--".to_owned());
        }
        args.extend(["setpriv", "--pdeathsig", "KILL"].map(str::to_owned));
        let mut command = Command::new(&args[0]);
        command.args(&args[1..]).arg(program);
        command
    }

    /// Partitions a node from its peers and, optionally, from its clients.
    pub fn cut(&self, node: usize, isolate_clients: bool) -> Result<()> {
        let number = node + 1;
        run("ip", &format!("link set peers{number} nomaster"))?;
        if isolate_clients {
            run("ip", &format!("link set clients{number} nomaster"))?;
        }
        Ok(())
    }

    /// Reconnects a node to its peers and its clients.
    pub fn heal(&self, node: usize) -> Result<()> {
        let number = node + 1;
        for bridge in ["peers", "clients"] {
            run("ip", &format!("link set {bridge}{number} master {bridge}"))?;
        }
        Ok(())
    }
}

fn run(program: &str, arguments: &str) -> Result<()> {
    let output = Command::new(program)
        .args(arguments.split(' '))
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("failed to run {program}"))?;
    if !output.status.success() {
        bail!(
            "{program} {arguments}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(())
}
