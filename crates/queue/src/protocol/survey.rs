//! The request with which a [preview](crate::preview) examines a queue, and its response.

use super::BrowseCursor;
use rkyv::{Archive, Deserialize, Serialize};
use warren_model::queue_settings::PriorityScale;

/// Asks how a queue's messages would fare under other settings. It changes nothing.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct SurveyRequest {
    /// A queue's TTL, or a stream's maximum age.
    pub ttl_ms: Option<u64>,
    /// A stream's maximum size.
    pub bytes_max: Option<u64>,
    /// The response describes up to `count` ready messages that follow this cursor.
    pub after: Option<BrowseCursor>,
    pub count: u32,
    /// Asks for a [`RunSurvey`] under these priorities instead. `count` then limits the runs.
    pub scale: Option<PriorityScale>,
}

/// The response to a [`SurveyRequest`].
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum Survey {
    Queue(QueueSurvey),
    /// The numbers of messages that retention would remove by age, and otherwise by size.
    Stream {
        expired: u64,
        overflowed: u64,
    },
    Runs(RunSurvey),
}

/// How other priorities would divide some of a queue's ready messages. The leader needs memory for each
/// run of consecutive messages with equal priority.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RunSurvey {
    /// The memory of the additional runs. Runs that would merge are not subtracted.
    pub added_bytes: u64,
    pub examined: u64,
    /// The number of all ready messages.
    pub ready: u64,
    /// The cursor from which to continue, or `None` at the end of the queue.
    pub resume_after: Option<BrowseCursor>,
}

/// Some of a queue's ready messages.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct QueueSurvey {
    /// An upper bound for the body bytes of all ready messages.
    pub bytes_bound: u64,
    /// Whether any message may have a deadline.
    pub has_deadlines: bool,
    /// Whether the present TTL may be keeping messages beyond the TTL that they arrived with.
    pub extends_deadlines: bool,
    /// The messages in delivery order. Empty at the end of the queue.
    pub messages: Vec<SurveyedMessage>,
    /// The cursor of the last of them.
    pub last: Option<BrowseCursor>,
}

/// The properties of a ready message that decide whether it stays.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct SurveyedMessage {
    pub rank: i16,
    pub body_bytes: u32,
    /// Whether its deadline would have passed.
    pub is_overdue: bool,
}
