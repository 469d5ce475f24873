//! Two tenants that share small nodes, in a run without faults. The [`hoarder`] uses one feature after another
//! until it is stopped. The [`modest`] one checks the `isolation` invariant: it is never blocked, closed or nacked.

mod connection;
pub(super) mod hoarder;
pub(super) mod modest;

use super::{WorkloadContext, greedy};
use crate::cluster::node_task::run_on;
use crate::invariants::ISOLATION;
use warren_memory::Amount;
use warren_node::Settings;

/// The memory watermark of each node.
pub(crate) const WATERMARK_BYTES: u64 = 4 << 20;
/// It leaves 22 MiB of the ceiling beside the fixed pools, since the smallest windows do not shrink with the watermark.
const MEMORY_BYTES: u64 = 128 << 20;
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// The space that a small disk has above its watermark.
const DISK_ROOM_BYTES: u64 = 30 << 20;

/// The nodes of a run with these tenants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SmallNodes {
    /// Whether a durable backlog can fill the disks.
    pub(crate) have_small_disks: bool,
}

impl SmallNodes {
    pub(crate) fn configure(self, settings: &mut Settings) {
        settings.memory_bytes = MEMORY_BYTES;
        settings.memory_watermark = Amount::Bytes(WATERMARK_BYTES);
        settings.limits.message_max = MESSAGE_BYTES_MAX;
    }

    pub(crate) fn disk_capacity(self) -> Option<u64> {
        let capacity = || Settings::default().disk_free_limit_bytes + DISK_ROOM_BYTES;
        self.have_small_disks.then(capacity)
    }
}

/// Creates a virtual host, and returns whether that has succeeded.
async fn create_vhost(ctx: &WorkloadContext, node: usize, name: &str) -> bool {
    let owned = name.to_owned();
    let task = move |node| greedy::create_vhost(node, owned.clone(), false);
    let is_created = run_on(&ctx.cluster, node, task).await.is_some();
    if !is_created {
        let description = format_args!("failed to create the virtual host '{name}'");
        ctx.oracle.report_violation(ISOLATION, description);
    }
    is_created
}
