//! The invariants that must hold in every run, one file each. Each is fed by the [`crate::oracle`]
//! or by clients, and says what it saw when it does not hold.
//!
//! Further ones that need no state of their own: no client operation hangs and no client is cut off in calm ([`crate::client`]), and the cluster serves again soon
//! after the last fault (`probe`); no simulated code panics and every node starts (`run`, `cluster`).

mod calm;
mod deadlines;
mod declares;
mod digests;
mod exclusives;
mod hash_ring;
mod holds;
mod homes;
mod inspections;
mod leaders;
mod levels;
mod memory;
mod messages;
mod moves;
mod no_ack_losses;
mod patterns;
mod rules;
mod space;

pub(crate) use calm::{Breach, SteadyState, Verdict};
pub(crate) use deadlines::Deadline;
pub use declares::{Declares, Fact};
pub use digests::Digests;
pub use exclusives::Exclusives;
pub use hash_ring::HashRing;
pub use holds::UnackedTracker;
pub use homes::Homes;
pub use inspections::{Inspection, InspectionResponse, Inspections, QueueBounds, QueueModel};
pub use leaders::Leaders;
pub use levels::Levels;
pub use memory::Memory;
pub use messages::{Delivery, Messages};
pub use moves::Moves;
pub(crate) use moves::{ObservedShard as SeenShard, Role};
pub use no_ack_losses::NoAckRisk;
pub use patterns::matches;
pub use rules::SettingsChecker;
pub(crate) use rules::{Arrival, ArrivalOrder, Guarantees, LengthLimit};
pub use space::Space;

/// Names of all invariants, and what they say.
pub const ALL: [(&str, &str); 21] = [
    (
        Digests::NAME,
        "tables of equal applied index have equal digests",
    ),
    (
        Declares::NAME,
        "a node that may route has everything in its table that was answered, and nothing that was refused or whose deletion was answered",
    ),
    (
        "read-your-declares",
        "what was declared through one node routes at once through every other, and what was unbound does not",
    ),
    (
        Homes::NAME,
        "queues in a node's memory exist only while that incarnation of the node is up",
    ),
    (
        HashRing::NAME,
        "a consistent-hash exchange with the same bindings maps keys alike at all times, and a change moves no key between queues that stay",
    ),
    (
        Messages::NAME,
        "what is delivered was published, as it was, by a way that was bound, once, in order, and not refused; what was confirmed is delivered and acknowledged at the end",
    ),
    (
        UnackedTracker::NAME,
        "what a consumer holds or has acknowledged is delivered to nobody else while its node lives and has no fault",
    ),
    (
        Inspections::NAME,
        "a consumer whose node lives and has no fault is counted, what it holds is neither ready nor purged, and its queue is not deleted as unused or empty",
    ),
    (
        SettingsChecker::NAME,
        "no message is lost on its way to a dead-letter queue, delivered after its death, before its time, out of order or beyond a limit; one consumer is active; in calm nothing is late or comes twice",
    ),
    (
        Leaders::NAME,
        "soon after the last fault every shard is led by its preferred leader, and every node knows it",
    ),
    (
        Moves::NAME,
        "a shard's leader that has no fault keeps it, unless it goes to the preferred one or gets other replicas",
    ),
    (
        Levels::NAME,
        "the cluster's level is the newest that all its nodes know soon after the last was upgraded, and never more",
    ),
    (
        Space::NAME,
        "when all is drained, disks hold no more than what is still there and the log's bounds",
    ),
    (
        Memory::NAME,
        "when all is drained, nodes hold no more messages in memory than what is still there",
    ),
    (
        Exclusives::NAME,
        "exclusive queues of connections that are gone disappear",
    ),
    (
        "no-hang",
        "every operation of a client ends within its deadline",
    ),
    (
        "calm",
        "while nothing happens to the cluster, no client is refused or cut off",
    ),
    (
        "no-internal-error",
        "no client that keeps the protocol is told that it broke it, or that the server did",
    ),
    (
        "serves-again",
        "soon after the last fault every node serves clients again",
    ),
    (
        "nodes-start",
        "a node starts from whatever its disk holds after a crash",
    ),
    ("no-panic", "no simulated code panics"),
];
