//! Mutants: deliberate bugs that can be switched on to verify that the tests detect them.
//!
//! They require the `mutants` feature, which shipped binaries never enable; without it every
//! mutant branch is dead code. A test process calls `enable` once before anything else runs, and
//! each mutation site checks with [`mutant!`](crate::mutant!).

/// Declares each mutant with its name and description.
macro_rules! mutants {
    ($($mutant:ident $name:literal $description:literal,)*) => {
        /// A deliberate bug that a test can enable.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Mutant {
            $(#[doc = $description] $mutant,)*
        }

        impl Mutant {
            /// All mutants.
            pub const ALL: &[Self] = &[$(Self::$mutant,)*];

            /// Returns the name by which the mutant is selected.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$mutant => $name,)*
                }
            }

            /// Returns a description of the mutant's effect.
            pub fn description(self) -> &'static str {
                match self {
                    $(Self::$mutant => $description,)*
                }
            }
        }
    };
}

mutants! {
    ConfirmBeforeCommit "confirm-before-commit" "a shard leader confirms a publish before a quorum has stored it",
    ConfirmBeforeSync "confirm-before-sync" "an entry counts as durable before it is synced",
    StandsOnOldMembership "stands-on-old-membership" "a replica stands for election although its log lacks entries that it once held",
    VoteNotPersisted "vote-not-persisted" "a vote is not persisted",
    TruncationForgotten "truncation-forgotten" "a follower keeps conflicting entries instead of truncating its log",
    BindingSkipped "binding-skipped" "one node skips some bindings when it applies them",
    NewestChangesUnwritten "newest-changes-unwritten" "the open block of the routing history is not stored",
    ApplyInTwoEntries "apply-in-two-entries" "an apply commits its additions before its removals",
    UndoRemovesNothing "undo-removes-nothing" "an undo keeps the objects that its change created",
    RouteWithoutLease "route-without-lease" "a node routes without a lease",
    LeaseWithoutTable "lease-without-table" "a node keeps its lease although it has not applied all acknowledged commands",
    ExclusivesKept "exclusives-kept" "the exclusive queues of a closed connection are not deleted",
    TurnTakenEarly "turn-taken-early" "a member of a stream's consumer group becomes active before its predecessor has stepped down",
    DedupLostInView "dedup-lost-in-view" "a shard snapshot omits the sessions' batch sequence numbers",
    GapAccepted "gap-accepted" "a session's batch is accepted although the previous one is missing",
    RequeueAtTail "requeue-at-tail" "a requeued message goes to the tail of the queue",
    HoldsIgnored "holds-ignored" "a new leader ignores the unacked messages that a reattaching consumer reports",
    GatherSkipped "gather-skipped" "a new leader delivers before consumers have reported their unacked messages",
    SettlesNotSentAgain "settles-not-sent-again" "acknowledgements that a leader has not applied are not resent to the next leader",
    BatchesNotSentAgain "batches-not-sent-again" "publishes that a leader has not applied are confirmed when that leader fails",
    StaleLeaderDelivers "stale-leader-delivers" "a leader keeps delivering after its lease has expired",
    DeliveredToIgnored "delivered-to-ignored" "a new leader does not flag possible redeliveries",
    CheckpointBeforeIndexes "checkpoint-before-indexes" "a checkpoint claims to cover entries whose queue indexes it has not written",
    IndexesNotRestored "indexes-not-restored" "a shard's queues are empty after a restart",
    ReleasedTooEarly "released-too-early" "entries that hold messages are purged from the log",
    StoredMessagesLost "stored-messages-lost" "messages are not written when they move from the log to the store",
    ChecksumIgnored "checksum-ignored" "stored records are served without verifying their checksums",
    LeaseMarginMissing "lease-margin-missing" "a leader times leases without a margin for clock drift",
    SuspensionIgnored "suspension-ignored" "a lease does not count the time for which its holder's machine is suspended",
    LevelRaisedEarly "level-raised-early" "the cluster's feature level is raised although some nodes do not support it",
    AnswersTooEarly "answers-too-early" "a leader responds to requests that depend on consumers before it may deliver",
    ShardsWander "shards-wander" "a leader hands its shards over to nodes that should not lead them",
    LoadsUnbounded "loads-unbounded" "shards are placed on the first nodes of the ring, whatever their load and zone",
    PinsIgnored "pins-ignored" "a pinned shard is led by the node that the ring prefers",
    GrowthSkipped "growth-skipped" "the number of shards does not grow when a node joins",
    RefusedButSent "refused-but-sent" "publishes that a leader may have accepted are refused",
    AllConsumersActive "all-consumers-active" "a queue with a single active consumer delivers to all of them",
    DeadLetterSettledEarly "dead-letter-settled-early" "a dead letter leaves its queue before its targets have confirmed it",
    DeadLetterSourceForgotten "dead-letter-source-forgotten" "a new leader drops the pending dead letters of a deleted queue",
    DeathsForgotten "deaths-forgotten" "a new leader delivers messages that were being dead-lettered",
    ExpiresEarly "expires-early" "a message expires after half of its TTL",
    WallClockTrusted "wall-clock-trusted" "a node follows its own wall clock although the majority disagrees",
    DelaysForgotten "delays-forgotten" "a new leader delivers delayed messages immediately",
    RefusalsForgotten "refusals-forgotten" "a publish that a full queue has refused is confirmed when it is resent",
    ExpiresLate "expires-late" "a message expires after twice its TTL",
    PrioritiesForgotten "priorities-forgotten" "a new leader ignores the priorities of existing messages",
    HorizonScaleIgnored "horizon-scale-ignored" "a delivery horizon is trusted after the priorities have changed",
    PauseForgotten "pause-forgotten" "a new leader delivers from a paused queue",
    ParkedDropped "parked-dropped" "a dead letter without a target is dropped",
    BytesUncounted "bytes-uncounted" "a publish's own size does not count towards the byte limit",
    PassedOnRefused "passed-on-refused" "a full queue refuses a dead letter that it forwards, so each retry leaves a copy",
    DeadLettersNotHeld "dead-letters-not-held" "a leader forwards dead letters until a planned operation replaces it",
    DeadLettersReordered "dead-letters-reordered" "batched dead letters are sent in reverse order",
    UsesForgotten "uses-forgotten" "a get or a declare does not postpone a queue's expiry",
    UnusedKept "unused-kept" "an unused queue does not expire",
    ConsumersUnranked "consumers-unranked" "consumers are served round-robin regardless of their priorities",
    TurnsSkipped "turns-skipped" "a queue does not wait for the consumer whose turn it is to get its permits",
    TimeoutsIgnored "timeouts-ignored" "a consumer does not time out",
    RetriesAtOnce "retries-at-once" "a requeued message skips its retry delay",
    CheckpointBeforeSync "checkpoint-before-sync" "a checkpoint refers to entries that are not yet synced to the local disk",
    StoredStateTrusted "stored-state-trusted" "a node does not verify its stored routing table and shard states at startup",
    TableDigestsIgnored "table-digests-ignored" "nodes do not compare the digests of their routing tables",
    ShardChecksumsIgnored "shard-checksums-ignored" "the replicas of a shard do not compare their checksums",
    OlderCopyTrusted "older-copy-trusted" "a node participates in Raft with rolled-back data",
    HeartbeatsBehindDisk "heartbeats-behind-disk" "a follower responds to a heartbeat only after its pending syncs",
    GateOnSentEntries "gate-on-sent-entries" "a former leader stores its own entry without its payload when another leader sends it back",
    LostNodesNotAwaited "lost-nodes-not-awaited" "the messages of a consumer whose node is lost become ready immediately",
    BudgetCounted "budget-counted" "a task that has exhausted its tokio budget treats openraft's queue as full",
    MissingPassedOver "missing-passed-over" "committed entries that are missing from a read count as applied",
    LinkAcksEarly "link-acks-early" "a shovel acknowledges a message before the destination has confirmed it",
    LinkRequeuesOnFailure "link-requeues-on-failure" "a shovel closes its source whenever its destination fails",
    LinkOffsetForgotten "link-offset-forgotten" "a shovel ignores its stored offset in a stream",
    LinksNotReassigned "links-not-reassigned" "no node takes over the shovels of a node that is down",
    LaggingNodeMarkedDown "lagging-node-marked-down" "a node that lags behind the metadata log is treated as failed",
    GracePeriodSkipped "grace-period-skipped" "a silent node is marked down without a grace period",
    AllowanceIgnored "allowance-ignored" "the first message that waits for a silent node ends its grace period",
    TransientsDroppedEarly "transients-dropped-early" "the start of one node deletes the non-durable exchanges",
    AbsentAtOnce "absent-at-once" "a node's replicas move as soon as it is not up",
    ReplicaDeletedEarly "replica-deleted-early" "a replica that is placed elsewhere is deleted without its leader's confirmation",
    QuarantineUnguarded "quarantine-unguarded" "a rolled-back node quarantines its data although its peers have no quorum",
    RollbackIgnored "rollback-ignored" "rolled-back publishes are included in the next commit",
    RepliesDoubled "replies-doubled" "a direct reply from another node is delivered twice",
    NativePartDropped "native-part-dropped" "a record that is rebuilt, such as a dead letter, loses its AMQP 1.0 sections",
    HungDiskIgnored "hung-disk-ignored" "a node does not notice that its disk hangs",
    BrokenLinkIgnored "broken-link-ignored" "a node does not notice a broken link to a running node",
    FloorsIgnored "floors-ignored" "a node with restored data ignores the vote lower bound reported by its peers",
    FenceForgotten "fence-forgotten" "a member that a forced recovery left out participates again after a restart",
    StaleSurvivorChosen "stale-survivor-chosen" "a forced recovery takes the first survivor's replica although another is newer",
    CopiesImpatient "copies-impatient" "a node with restored data does not wait for unreachable peers",
    BackupSkipsCatchUp "backup-skips-catch-up" "a backup omits the messages that arrived after it copied their shard",
    BackupTrustsPositions "backup-trusts-positions" "a continuous backup continues a queue without comparing its witnesses",
    BackupOmitsStates "backup-omits-states" "a continuous backup omits the changes of delivery states",
    BackupIgnoresDigest "backup-ignores-digest" "a continuous backup takes changed definitions for unchanged ones",
    SharesIgnored "shares-ignored" "a memory alarm blocks the virtual hosts that hold little too",
    KeysForgotten "keys-forgotten" "a new leader does not know a queue's deduplication keys",
    GroupReleasedEarly "group-released-early" "a group's next message is delivered before the previous one's settlement is committed",
    GroupsNotRebuilt "groups-not-rebuilt" "a new leader does not block the groups of unacked messages",
    RetryOvertaken "retry-overtaken" "a group continues while its first message is delayed",
    HitsNotReported "hits-not-reported" "a report of bindings omits the hits that sessions have not yet credited",
    PublishDuringReplay "publish-during-replay" "publishers do not wait while an exchange replays its history to a new binding",
    SnapshotOmitsMessage "snapshot-omits-message" "an incremental snapshot omits the first message that its receiver lacks",
    PublishersForgotten "publishers-forgotten" "a stream's checkpoint omits the sequences of its publishers",
    PeersNotAsked "peers-not-asked" "a replica takes its damaged messages for lost without asking its peers",
    DelayedCountAsFinished "delayed-count-as-finished" "`queue await-settled` does not wait for delayed messages",
    LinkCreditExceeded "link-credit-exceeded" "a queue delivers one message beyond a link's credit",
    LinkCreditForgotten "link-credit-forgotten" "a link loses its credit when it reattaches",
    DrainUnanswered "drain-unanswered" "an empty queue does not answer a drain",

    NoAckUnsettled "no-ack-unsettled" "an in-memory queue removes a no-ack delivery before another node has written it",
    DisplacementIgnored "displacement-ignored" "a full queue drops its oldest message for a moved one",
    ReplyLossIgnored "reply-loss-ignored" "a caller is not cancelled when its reply was lost with a link",
    AbsentConsumersIgnored "absent-consumers-ignored" "a delete with if-unused ignores the consumers of a silent node",

    ReplacedClientResends "replaced-client-resends" "an MQTT connection that was taken over resends its publishes to a new leader",
    TakeoverIgnored "takeover-ignored" "an MQTT connection stays open after another has taken over its client id",
    PacketIdsForgotten "packet-ids-forgotten" "a resumed MQTT session forgets the QoS 2 publishes that its client has not released",
    DisconnectKeepsWill "disconnect-keeps-will" "a will is published after a normal DISCONNECT",
    OrphanedWillWithheld "orphaned-will-withheld" "a will is not published when its node is lost",
    RetainedNotReplaced "retained-not-replaced" "a store keeps the first value of each key",
    RetainedRoutedEarly "retained-routed-early" "a connection routes its retained publishes itself, in any order with those of others",
    RetainedRepeatsSent "retained-repeats-sent" "a subscriber gets the older retained publishes that a new leader of the store routes again",
    RetainedBeforeBacklog "retained-before-backlog" "a retained value overtakes the older messages in its subscriber's queue",
    FailedCommitSettles "failed-commit-settles" "a commit applies its acknowledgements although a queue has refused its message",
    AbortCommits "abort-commits" "STOMP's ABORT commits the transaction",

    PositionsNotSkipped "positions-not-skipped" "a new leader reuses the positions that its predecessor may have delivered early",
    EarlyUnlimited "early-unlimited" "a queue delivers early beyond the positions that the next leader skips",
    ResendUnflagged "resend-unflagged" "a message that an earlier leader may have delivered early is not flagged when it is resent",
    ResendFlagNotLogged "resend-flag-not-logged" "only the leader that accepts a resent message knows that it may have been delivered",
    EarlyOvertakes "early-overtakes" "an early delivery overtakes the ready messages of its queue",
    ConfirmedDeliveredEarly "confirmed-delivered-early" "a publish in confirm mode is delivered before its commit",
    QuorumDeliveredEarly "quorum-delivered-early" "a quorum queue delivers a message before its commit",

    TokensRefilled "tokens-refilled" "a new leader starts with a full burst of a queue's delivery rate",
    TokenUnscheduled "token-unscheduled" "a throttled queue sets no timer for its next token",
}

#[cfg(feature = "mutants")]
static ENABLED_MUTANT: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(u8::MAX);

/// Enables the mutant with this name. Returns `None` if there is no such mutant.
#[cfg(feature = "mutants")]
pub fn enable(name: &str) -> Option<Mutant> {
    let mutant = Mutant::ALL
        .iter()
        .copied()
        .find(|mutant| mutant.name() == name)?;
    ENABLED_MUTANT.store(mutant as u8, std::sync::atomic::Ordering::Relaxed);
    Some(mutant)
}

/// Whether `mutant` is enabled.
#[cfg(feature = "mutants")]
pub fn is_enabled(mutant: Mutant) -> bool {
    ENABLED_MUTANT.load(std::sync::atomic::Ordering::Relaxed) == mutant as u8
}

/// Always false, because mutants are compiled out.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn is_enabled(_: Mutant) -> bool {
    false
}

/// Evaluates to true if the given [`mutant::Mutant`](crate::mutant::Mutant) is enabled.
#[macro_export]
macro_rules! mutant {
    ($mutant:ident) => {
        $crate::mutant::is_enabled($crate::mutant::Mutant::$mutant)
    };
}
