//! Holds back declares and binds with large arguments while any node has a disk alarm.
//!
//! Every node must store every change of the routing table, so a flood of large ones would fill the
//! disk of a node that is short of space. Small ones continue, because consumers need them, and
//! one full disk must not stop the clients of all nodes.

use super::Alarms;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_model::{Command, Refusal};
use warren_protocol::RESOURCE_ERROR;
use warren_routing::{CheckResult, Table};

/// The size of the encoded arguments above which a change is large.
const SMALL_ARGUMENTS_BYTES_MAX: usize = 4 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Alarms {
    /// Refuses a large change of the routing table while this node or a linked peer has a disk alarm.
    pub(crate) fn check_room_for(&self, command: &Command) -> Result<(), Refusal> {
        let bytes = argument_bytes(command);
        if bytes <= SMALL_ARGUMENTS_BYTES_MAX
            || !self.raised.state.lock().has_full_disk()
            || is_repeated(&self.cluster.metadata().table().read(), command)
        {
            return Ok(());
        }
        let text = format!(
            "a node is low on disk space, so arguments may have at most {SMALL_ARGUMENTS_BYTES_MAX} bytes, not {bytes}; the change was not applied"
        );
        Err(Refusal::new(RESOURCE_ERROR, text))
    }

    /// Waits until all nodes have the disk space for a client's change. A burst of changes can raise
    /// the alarm itself, until the storage has compacted them.
    ///
    /// # Errors
    /// Refuses a large change if a disk alarm outlasts `timeout`.
    pub async fn wait_for_room(&self, command: &Command, timeout: Duration) -> Result<(), Refusal> {
        let until = Instant::now() + timeout;
        loop {
            let result = self.check_room_for(command);
            if result.is_ok() || Instant::now() >= until {
                return result;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns whether the table already has the object of a declare or bind.
fn is_repeated(table: &Table, command: &Command) -> bool {
    let result = if let Command::DeclareExchange(exchange) = command {
        table.check_exchange(exchange)
    } else if let Command::DeclareQueue(queue) = command {
        table.check_queue(queue)
    } else if let Command::Bind(binding) = command {
        table.check_bind(binding)
    } else {
        return false;
    };
    matches!(result, CheckResult::Equivalent(_))
}

fn argument_bytes(command: &Command) -> usize {
    if let Command::DeclareExchange(exchange) = command {
        exchange.arguments.len()
    } else if let Command::DeclareQueue(queue) = command {
        queue.arguments.len()
    } else if let Command::Bind(binding) = command {
        binding.arguments.len()
    } else {
        0
    }
}
