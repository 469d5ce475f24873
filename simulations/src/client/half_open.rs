//! Half-open connections: the client has vanished, but the node's socket is still open.

use super::Client;
use crate::options::node_name;
use tokio::io::AsyncReadExt as _;

/// The number of heartbeat intervals within which the node must close the connection. It times out
/// after two.
const INTERVALS_MAX: u32 = 4;

impl Client {
    /// Sends nothing more, and checks that the node closes the connection.
    pub(crate) async fn stay_half_open(mut self) {
        // An AMQP 1.0 client cannot shorten the node's idle timeout, which outlasts the run.
        if self.links.is_some() {
            return;
        }
        self.report_ended();
        let (since, timeout) = (self.oracle.now(), self.heartbeat * INTERVALS_MAX);
        let mut discarded = vec![0; 16 << 10];
        let closed = async { while let Ok(1..) = self.stream.read(&mut discarded).await {} };
        let is_closed = tokio::time::timeout(timeout, closed).await.is_ok();
        if !is_closed && !self.oracle.was_faulted_since(self.node, since) {
            let node = node_name(self.node);
            let description = format_args!("{node} kept a half-open connection for {timeout:?}");
            self.oracle.report_violation("no-hang", description);
        }
    }
}
