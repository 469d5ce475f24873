//! The listeners for MQTT and STOMP that RabbitMQ's files enable.
//!
//! Release 1.0 ignored those plugins, and an upgrade must open no new port. The listeners are therefore
//! bound only once the node knows that a later release has created its cluster. An empty data directory
//! does not show that, because the node may be joining an upgraded cluster.

use crate::config::ConfigFile;
use crate::listen::listener::{bind_all, local_addresses};
use crate::listen::table::{Listeners, SocketsByKey};
use crate::listen::tls::ClientTls;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use warren_node::Node;

/// Serves the listeners until the future is dropped. Returns at once if there are none to open.
pub(crate) async fn serve(
    node: Arc<Node>,
    file: ConfigFile,
    tls: Option<Arc<ClientTls>>,
) -> anyhow::Result<()> {
    let mut wanted = file.listeners().to_vec();
    wanted
        .retain(|(key, _, addresses)| file.is_only_for_new_clusters(key) && !addresses.is_empty());
    if wanted.is_empty() {
        return Ok(());
    }
    while !node.metadata().wait_routable(Duration::from_secs(10)).await {}
    let cluster = node.metadata().table().read().cluster();
    let is_new = cluster.is_some_and(|(id, _)| warren_transport::is_created_since_1_1(id));
    let mut bound = SocketsByKey::new();
    for (key, protocol, addresses) in wanted {
        if !is_new {
            tracing::warn!(
                key, %addresses,
                "not opening a listener of RabbitMQ's configuration, because the cluster was upgraded from a release that ignored it; to open it, set this key in Warren's configuration"
            );
            continue;
        }
        let sockets = bind_all(key, addresses)?;
        for address in local_addresses(&sockets)? {
            tracing::info!(
                protocol,
                address,
                "opened a listener of RabbitMQ's configuration"
            );
            node.report_listener(protocol, address);
        }
        bound.insert(key, sockets);
    }
    let (mut messaging, mut api) = (JoinSet::new(), JoinSet::new());
    let listeners = Listeners::with_sockets(&file, bound)?;
    listeners.start(
        &node,
        tls.as_ref(),
        &Handle::current(),
        &mut messaging,
        &mut api,
    );
    while messaging.join_next().await.is_some() {}
    Ok(())
}
