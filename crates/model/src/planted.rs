//! Bugs that can be planted, to see that the tests find them. Behind the feature `planted-bugs`, which nothing that ships has: without it, every place where
//! one could be is dead code.
//!
//! Flow: a test's process calls [`plant`] once, before anything runs; the places ask by [`planted!`](crate::planted!).

/// Declares the bugs with their names and what they do.
macro_rules! bugs {
    ($($bug:ident $name:literal $what:literal,)*) => {
        /// A bug that can be planted.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Bug {
            $(#[doc = $what] $bug,)*
        }

        impl Bug {
            /// All bugs.
            pub const ALL: &[Self] = &[$(Self::$bug,)*];

            /// Its name.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$bug => $name,)*
                }
            }

            /// A description of the bug's effect.
            pub fn what(self) -> &'static str {
                match self {
                    $(Self::$bug => $what,)*
                }
            }
        }
    };
}

bugs! {
    ConfirmBeforeCommit "confirm-before-commit" "a shard's leader confirms a publish before a majority has it",
    ConfirmBeforeSync "confirm-before-sync" "an entry counts as durable before it is synced",
    VoteNotPersisted "vote-not-persisted" "a vote is not written down",
    TruncationForgotten "truncation-forgotten" "a follower keeps the entries that its leader has it remove",
    BindingSkipped "binding-skipped" "one node passes over some bindings when it applies them",
    RouteWithoutLease "route-without-lease" "a node routes without a lease",
    LeaseWithoutTable "lease-without-table" "a node holds its lease although it lacks what was answered",
    ExclusivesKept "exclusives-kept" "the exclusive queues of a closed connection are not deleted",
    DedupLostInView "dedup-lost-in-view" "a shard's state that is sent to another node lacks the numbers of the sessions' batches",
    GapAccepted "gap-accepted" "a session's batch is taken although the one before it is missing",
    RequeueAtTail "requeue-at-tail" "a message that is put back goes to the queue's end",
    HoldsIgnored "holds-ignored" "a new leader ignores what a consumer that comes back says it holds",
    GatherSkipped "gather-skipped" "a new leader delivers before consumers have said what they hold",
    SettlesNotSentAgain "settles-not-sent-again" "acknowledgements that a leader has not taken are not sent to the next one",
    BatchesNotSentAgain "batches-not-sent-again" "publishes that a leader has not taken count as confirmed when it is lost",
    StaleLeaderDelivers "stale-leader-delivers" "a leader that no majority has backed goes on delivering",
    DeliveredToIgnored "delivered-to-ignored" "a new leader does not mark what an earlier one may have delivered",
    CheckpointBeforeIndexes "checkpoint-before-indexes" "a checkpoint says that it covers entries whose queues it has not written",
    IndexesNotRestored "indexes-not-restored" "a shard's queues are empty after a restart",
    ReleasedTooEarly "released-too-early" "entries that hold messages are purged from the log",
    StoredMessagesLost "stored-messages-lost" "messages are not written when they move from the log to the store",
    ChecksumIgnored "checksum-ignored" "stored records are served whatever their checksum says",
    LeaseMarginMissing "lease-margin-missing" "a leader counts leases by its own clock as if all clocks were one",
    LevelRaisedEarly "level-raised-early" "the cluster's level rises although some of its nodes know less",
    AnswersTooEarly "answers-too-early" "a leader answers what depends on consumers before it may deliver to them",
    ShardsWander "shards-wander" "a leader hands its shards to nodes that are not to lead them",
    RefusedButSent "refused-but-sent" "publishes that a leader may have taken are refused",
    AllConsumersActive "all-consumers-active" "a queue with a single active consumer delivers to all of them",
    DeadLetterSettledEarly "dead-letter-settled-early" "a dead letter leaves its queue before its targets have it",
    DeathsForgotten "deaths-forgotten" "a new leader delivers messages that were on their way to the dead-letter exchange",
    ExpiresEarly "expires-early" "a message expires after half of its time",
    DelaysForgotten "delays-forgotten" "a new leader delivers delayed messages at once",
    RefusalsForgotten "refusals-forgotten" "a publish that a full queue has refused is confirmed when it comes again",
    ExpiresLate "expires-late" "a message expires after twice its time",
    PrioritiesForgotten "priorities-forgotten" "a new leader lines messages up without their priorities",
    PauseForgotten "pause-forgotten" "a new leader delivers from a paused queue",
    ParkedDropped "parked-dropped" "a dead letter without a target is dropped",
    BytesUncounted "bytes-uncounted" "a publish's own bytes do not count for the limit that would refuse it",
    PassedOnRefused "passed-on-refused" "a full queue refuses a dead letter that it passes on, so each try leaves a copy",
    DeadLettersReordered "dead-letters-reordered" "dead letters that wait together are sent last first",
    UsesForgotten "uses-forgotten" "a get or a declare does not put off a queue's expiry",
    UnusedKept "unused-kept" "an unused queue does not expire",
    ConsumersUnranked "consumers-unranked" "consumers take turns whatever their priorities",
    TimeoutsIgnored "timeouts-ignored" "a consumer does not time out",
    RetriesAtOnce "retries-at-once" "a message that came back does not pause",
    CheckpointBeforeSync "checkpoint-before-sync" "a checkpoint points into entries that are not on its node's disk yet",
    OlderCopyTrusted "older-copy-trusted" "a node takes part with an older copy of its data",
    HeartbeatsBehindDisk "heartbeats-behind-disk" "a follower answers a heartbeat only after its syncs",
    GateOnSentEntries "gate-on-sent-entries" "a former leader stores its own entry without its payload when another leader sends it back",
    LostNodesNotAwaited "lost-nodes-not-awaited" "the messages of a consumer whose node is lost are ready at once",
    BudgetCounted "budget-counted" "a task that has used up tokio's budget takes openraft's queue for full",
    MissingPassedOver "missing-passed-over" "committed entries that a read does not find count as applied",
    RollbackIgnored "rollback-ignored" "publishes that were rolled back go with the next commit",
    RepliesDoubled "replies-doubled" "a direct reply from another node is delivered twice",
    FloorsIgnored "floors-ignored" "a node on a copy votes by what the copy has, whatever the others have said",
    CopiesImpatient "copies-impatient" "a node on a copy does not wait for the nodes that are away",
}

#[cfg(feature = "planted-bugs")]
static ENABLED_MUTANT: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(u8::MAX);

/// Plants a bug by its name. None if there is none of that name.
#[cfg(feature = "planted-bugs")]
pub fn plant(name: &str) -> Option<Bug> {
    let mutant = Bug::ALL
        .iter()
        .copied()
        .find(|mutant| mutant.name() == name)?;
    ENABLED_MUTANT.store(mutant as u8, std::sync::atomic::Ordering::Relaxed);
    Some(mutant)
}

/// Whether this bug is planted.
#[cfg(feature = "planted-bugs")]
pub fn is(mutant: Bug) -> bool {
    ENABLED_MUTANT.load(std::sync::atomic::Ordering::Relaxed) == mutant as u8
}

/// No bug is.
#[cfg(not(feature = "planted-bugs"))]
#[inline(always)]
pub const fn is(_: Bug) -> bool {
    false
}

/// Whether a bug of [`planted::Bug`](crate::planted::Bug) is planted.
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        $crate::planted::is($crate::planted::Bug::$bug)
    };
}
