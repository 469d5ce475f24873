//! The tasks that the server runs beside every node, whether it is deployed or for development.

use crate::config::ConfigFile;
use crate::listen::local;
use crate::listen::table::{ListenAddresses, Listeners};
use crate::listen::tls::ClientTls;
use crate::memory;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use warren_node::Node;

/// The running tasks. Dropping a set aborts its tasks.
pub(crate) struct Services {
    /// The tasks that must end before the node shuts down.
    pub(crate) serving: JoinSet<()>,
    /// The tasks of the HTTP API, which also responds during the shutdown.
    pub(crate) api: JoinSet<()>,
    pub(crate) addresses: ListenAddresses,
}

impl Services {
    /// Starts the accept loops, the local socket and the memory monitor on `work`.
    pub(crate) fn start(
        node: &Arc<Node>,
        file: &ConfigFile,
        listeners: Listeners,
        tls: Option<&Arc<ClientTls>>,
        work: &Handle,
    ) -> Self {
        let (mut serving, mut api) = (JoinSet::new(), JoinSet::new());
        serving.spawn_on(memory::follow_limit(node.clone()), work);
        match local::open(&file.node.data_dir) {
            Ok(socket) => {
                let http = file.http.listen.iter().chain(file.http.tls_listen.iter());
                serving.spawn_on(socket.serve(node.clone(), http.copied().collect()), work);
            }
            Err(error) => {
                tracing::warn!(%error, "failed to create the local socket in the data directory; `warren recover-admin` is unavailable, and warrenctl needs a login");
            }
        }
        let addresses = listeners.start(node, tls, work, &mut serving, &mut api);
        Self {
            serving,
            api,
            addresses,
        }
    }
}
