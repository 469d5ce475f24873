//! Holds back declares and binds with large arguments while any node has a disk alarm.
//!
//! Every node must store every change of the routing table, so a flood of large ones would fill the
//! disk of a node that is short of space. Small ones continue, because consumers need them.

use super::Alarms;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_model::{Command, Refusal};
use warren_protocol::RESOURCE_ERROR;

/// The size of the encoded arguments above which a change is large.
const SMALL_ARGUMENTS_BYTES_MAX: usize = 4 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Alarms {
    /// Checks that all nodes have the disk space for a client's change.
    ///
    /// # Errors
    /// Refuses a large change while this node or a linked peer has a disk alarm.
    pub fn check_room_for(&self, command: &Command) -> Result<(), Refusal> {
        let bytes = argument_bytes(command);
        if bytes <= SMALL_ARGUMENTS_BYTES_MAX || !self.raised.state.lock().has_full_disk() {
            return Ok(());
        }
        let text = format!(
            "a node is low on disk space, so the arguments may have at most {SMALL_ARGUMENTS_BYTES_MAX} bytes, not {bytes}; nothing was changed"
        );
        Err(Refusal::new(RESOURCE_ERROR, text))
    }

    /// Waits until [`Self::check_room_for`] accepts the change, but no longer than `timeout`. A burst
    /// of changes can raise the alarm itself, until the storage has compacted them.
    pub async fn wait_for_room(&self, command: &Command, timeout: Duration) {
        let until = Instant::now() + timeout;
        while self.check_room_for(command).is_err() && Instant::now() < until {
            sleep(POLL_INTERVAL).await;
        }
    }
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
