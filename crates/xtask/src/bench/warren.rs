//! Starts Warren's nodes for a benchmark, with default settings.

use std::fs;
use std::path::Path;

use anyhow::Result;
use warren_test_support::Interrupt;

use super::processes::Processes;
use super::{Broker, Ports, loopback};
use crate::cluster::nodes::Node;
use crate::cluster::{health, ports, process};
use crate::repository::Repository;

pub(super) const PORTS: Ports = Ports {
    amqp: 5772,
    http: 15772,
    cluster: 7771,
};

/// Starts `count` nodes with their files in `data`, and waits until they are ready.
pub(super) fn start(
    repository: &Repository,
    data: &Path,
    count: u16,
    processes: &mut Processes,
    interrupt: &Interrupt,
) -> Result<Broker> {
    let names: Vec<String> = (1..=count).map(name).collect();
    warren_certificates::ensure(&data.join("certificates"), &names, &[])?;
    let mut nodes = Vec::new();
    for number in 1..=count {
        let (own, config) = (
            PORTS.of_node(number),
            data.join(format!("{}.toml", name(number))),
        );
        ports::ensure_tcp_free(&[own.amqp, own.stream(), own.mqtt(), own.stomp(), own.http])?;
        fs::write(&config, configuration(number, count))?;
        nodes.push(Node::load(number.into(), &config, data)?);
    }
    let (mut children, mut pids) = (Vec::new(), Vec::new());
    let started = nodes
        .iter()
        .try_for_each(|node| process::start(repository, node).map(|child| children.push(child)))
        .and_then(|()| health::wait(&Vec::from_iter(&nodes), &mut children, interrupt));
    for (child, node) in children.into_iter().zip(&nodes) {
        pids.push(processes.adopt(child.into_child(), node.log_file()));
    }
    started.map(|()| Broker {
        name: "Warren".to_owned(),
        pids,
    })
}

fn name(number: u16) -> String {
    format!("warren{number}")
}

fn configuration(number: u16, count: u16) -> String {
    let peer = |number| {
        let address = loopback(PORTS.of_node(number).cluster);
        format!(r#"{{ name = "{}", address = "{address}" }}"#, name(number))
    };
    let peers = (1..=count).map(peer).collect::<Vec<_>>().join(", ");
    let (name, own) = (name(number), PORTS.of_node(number));
    let [amqp, stream, http, cluster] =
        [own.amqp, own.stream(), own.http, own.cluster].map(loopback);
    let [mqtt, stomp] = [own.mqtt(), own.stomp()].map(loopback);
    format!(
        r#"node.name = "{name}"
amqp.listen = "{amqp}"
stream.listen = "{stream}"
mqtt.listen = "{mqtt}"
stomp.listen = "{stomp}"
http.listen = "{http}"
cluster.listen = "{cluster}"
cluster.peers = [{peers}]
tls.ca = "certificates/ca.pem"
tls.certificate = "certificates/{name}.pem"
tls.key = "certificates/{name}.key"
"#
    )
}
