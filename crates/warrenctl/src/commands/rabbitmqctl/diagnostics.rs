//! The troubleshooting commands of rabbitmqctl and rabbitmq-diagnostics.

use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use serde_json::Value;

use super::command::{AllColumns, Columns, Queues, Vhost};
use super::size_unit::UnitOption;
use super::{Command, Context, Options, listing, probes, run};
use crate::failure::Failure;
use crate::output;

/// Timeout for connecting to a listener.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Prints all status and list outputs, each under a heading with the command that produces it.
pub fn report(context: &Context, options: &Options) -> Result<(), Failure> {
    // Send this request first, so that an unauthorized user fails before anything is printed.
    let response = context.client.get("/api/vhosts", &[])?;
    let vhosts = listing::rows(&response, "/api/vhosts")?;
    let all = || AllColumns { show: Vec::new() };
    let print = |title: &str, command: &Command| {
        output::write(&format!("\n# {title}\n"))?;
        run(context, command, options)
    };
    print("status", &Command::Status(UnitOption::default()))?;
    print("cluster_status", &Command::ClusterStatus)?;
    print("list_connections", &Command::ListConnections(all()))?;
    print("list_channels", &Command::ListChannels(all()))?;
    print("list_vhosts", &Command::ListVhosts(all()))?;
    print("list_users", &Command::ListUsers)?;
    print("list_global_parameters", &Command::ListGlobalParameters)?;
    for name in vhosts.iter().filter_map(|vhost| vhost["name"].as_str()) {
        let vhost = || Vhost {
            vhost: name.to_owned(),
        };
        let columns = || Columns {
            vhost: vhost(),
            show: Vec::new(),
        };
        let queues = Queues {
            columns: columns(),
            local: false,
            online: false,
            offline: false,
        };
        for (title, command) in [
            ("list_queues", Command::ListQueues(queues)),
            ("list_exchanges", Command::ListExchanges(columns())),
            ("list_bindings", Command::ListBindings(columns())),
            ("list_consumers", Command::ListConsumers(columns())),
            ("list_permissions", Command::ListPermissions(vhost())),
            ("list_policies", Command::ListPolicies(vhost())),
            ("list_parameters", Command::ListParameters(vhost())),
        ] {
            print(
                &format!("{title} -p {}", output::cell(&name.into())),
                &command,
            )?;
        }
    }
    Ok(())
}

/// Connects from this host to each of the node's TCP listeners, at `address` if one is given.
pub fn check_ports(context: &Context, address: Option<IpAddr>) -> Result<(), Failure> {
    let mut listeners = probes::own_listeners(context)?;
    if let Some(address) = address {
        for listener in &mut listeners {
            listener["ip_address"] = address.to_string().into();
        }
    }
    if listeners.is_empty() {
        return Err(Failure::Unhealthy(
            "the node reports no listeners: it has not joined a cluster, or is marked down"
                .to_owned(),
        ));
    }
    // Peer links use UDP, which a TCP connect cannot probe.
    let tcp_listeners = listeners
        .iter()
        .filter(|listener| listener["protocol"] != "clustering");
    let mut closed = Vec::new();
    for listener in tcp_listeners {
        let (protocol, port) = (output::cell(&listener["protocol"]), &listener["port"]);
        match probe_listener(&context.client.host(), listener) {
            Ok(address) => context.print_status(&format!("{protocol}: {address} is reachable")),
            Err(cause) => closed.push(format!("{protocol}, port {port}: {cause}")),
        }
    }
    if closed.is_empty() {
        return Ok(());
    }
    Err(Failure::Unhealthy(format!(
        "unreachable listeners: {}",
        closed.join("; ")
    )))
}

/// Why a listener cannot be reached.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("the listener has no port")]
    NoPort,
    #[error("the host name did not resolve")]
    Unresolved,
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Connects to a listener at its bound address, or at `host` if it is bound to a wildcard address.
fn probe_listener(host: &str, listener: &Value) -> Result<SocketAddr, ProbeError> {
    let port = listener["port"]
        .as_u64()
        .and_then(|port| port.try_into().ok());
    let port: u16 = port.ok_or(ProbeError::NoPort)?;
    let bound_ip = listener["ip_address"].as_str();
    let bound_ip = bound_ip.and_then(|address| address.parse::<IpAddr>().ok());
    let address = match bound_ip.filter(|address| !address.is_unspecified()) {
        Some(address) => SocketAddr::new(address, port),
        None => (host, port)
            .to_socket_addrs()?
            .next()
            .ok_or(ProbeError::Unresolved)?,
    };
    TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
    Ok(address)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use serde_json::json;

    use super::*;

    #[test]
    fn probe_uses_bound_address_or_api_host() {
        let Ok(open) = TcpListener::bind("127.0.0.1:0") else {
            unreachable!("loopback has a free port");
        };
        let Ok(address) = open.local_addr() else {
            unreachable!("the listener is bound");
        };
        let probe = |ip: &str| {
            probe_listener(
                "127.0.0.1",
                &json!({"ip_address": ip, "port": address.port()}),
            )
            .ok()
        };
        assert_eq!(probe("127.0.0.1"), Some(address));
        assert_eq!(probe("0.0.0.0"), Some(address));
        drop(open);
        assert!(probe("127.0.0.1").is_none());
    }
}
