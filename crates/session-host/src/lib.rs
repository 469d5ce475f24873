//! The interface between the session of any client protocol and the node that hosts it.
//!
//! A *session* is the state machine of one connection, in its protocol's own crate. It calls its
//! node through [`Host`], whose services are grouped into [`Identity`], [`Topology`],
//! [`Publishing`] and [`Consuming`]. These calls never block. An operation that must wait, such as
//! a Raft proposal or a call to a queue leader, is started as a [`HostRequest`] and completed later
//! with a [`HostReply`]. An [`Operation`] runs the requests of a declare, bind or delete.
//!
//! The node calls back through [`ProtocolSession`], which every session implements, and through
//! [`QueueSession`] and [`ConsumerSession`] if the protocol uses queues. A protocol without queues
//! needs only [`Identity`] and [`ProtocolSession`].
//!
//! A *channel* is a number under which a session groups its publishes, requests and consumers. The
//! node gives it no meaning, except that [`CONNECTION_CHANNEL`] is reserved.
//!
//! The bookkeeping that sessions have in common is here too, such as [`UnackedTags`],
//! [`ConsumerProgress`] and [`PendingPublishes`]. A session that keeps reading while its publishes
//! wait is a [`DuplexSession`].
//!
//! The crate does no I/O, and may depend only on `warren-model`. All calls are statically
//! dispatched.

mod address;
mod buffered;
mod close;
mod consuming;
mod counts;
mod duplex;
mod host;
mod identity;
mod links;
mod operation;
mod outcomes;
mod progress;
mod publishing;
mod reply_to;
mod request;
mod session;
mod shrink;
mod topology;
mod unacked;
mod user_name;

pub use address::{Address, AddressError, NAME_MAX};
pub use buffered::{BufferedBytes, BufferedTotal};
pub use close::{CloseCause, CloseInitiator};
pub use consuming::{
    ConsumerDelivery, ConsumerSession, ConsumerStatus, Consuming, GetDelivery, OldestUnacked,
    POSITION_BITS, queue_position,
};
pub use counts::{MessageCounts, SampledCounts};
pub use duplex::{
    ALARM_BACKLOG_BYTES_MAX, BACKLOG_BYTES_MAX, DuplexSession, Pressure, PublishAttempt,
};
pub use host::{Host, NoLease};
pub use identity::{AdmissionError, AdmissionErrorKind, Credentials, Identity, LoginError};
pub use links::{CancelCause, DeliveryHistory, LinkFlow, LinkReport};
pub use operation::{
    Action, Completion, DeclareMode, Operation, PendingAction, Progress, QueueDeclaration,
    QueueStatus, Step, is_provisional,
};
pub use outcomes::{PendingOutcomes, PendingPublishes};
pub use progress::ConsumerProgress;
pub use publishing::{
    CombinedOutcome, Publish, PublishOutcome, PublishStatus, Publishing, RejectReason,
};
pub use reply_to::{REPLY_TO, is_reply_address};
pub use request::{CONNECTION_CHANNEL, HostReply, HostRequest, PageOrder, StoredPage};
pub use session::{ProtocolSession, QueueSession, SessionView, Stage};
pub use shrink::{BYTES_KEPT, shrink_if_sparse};
pub use topology::{DeclareCheck, QueueDescription, Topology};
pub use unacked::{LOST_POSITION, Unacked, UnackedTags};
pub use user_name::{LoginRefusal, check_user_id, password_login};
pub use warren_model::consumer::{ANNOTATION_BYTES_MAX, Modification};
