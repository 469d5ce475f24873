//! Golden tests for the stored and inter-node formats, which must never change once released.
//! `golden.txt` has one line for each format; add a line for each new one.

mod links;

use crate::format::entry::{EntryBuilder, MessageSpan};
use crate::protocol::*;
use crate::replica::index::QueueIndex;
use crate::replica::shard::ShardState;
use crate::testing::{TestMessage, plain};
use crate::types::cause::ChangeCause;
use crate::types::delivery_state::{DeathReason, DeliveryPhase, DeliveryState};
use crate::types::refused_items::RefusedItems;
use bytes::Bytes;
use rkyv::rancor::Error;
use warren_model::queue_settings::{DeadLetterStrategy, DeadLetterTarget};
use warren_model::{
    ConsumerId, ConsumerOptions, Incarnation, NodeId, QueueId, SessionId, Settlement, ShardId,
    Subscription,
};

const QUEUE: QueueId = QueueId(7);
const SESSION: SessionId = SessionId {
    node: NodeId(1),
    incarnation: Incarnation(2),
    number: 3,
};

fn stored_formats() -> Vec<(&'static str, Vec<u8>)> {
    let draft = TestMessage {
        priority: Some(4),
        ..plain(1).with_ttl(9).with_header("x-delay", 5)
    };
    let record = draft.record();
    let items = [(QUEUE, 0, record.len() as u32); 3].into_iter();
    let span = |position| MessageSpan {
        queue: QUEUE,
        position,
        count: 1,
    };
    let (mut entry, mut shard) = (EntryBuilder::default(), ShardState::default());
    let mut apply = |entry: Bytes| {
        shard.apply(1, &entry, &mut |_| ()).unwrap();
        (
            entry.to_vec(),
            shard.queue(QUEUE).unwrap().encode(),
            shard.refusals().encode(),
        )
    };
    entry.batch(SESSION, 1, items.clone(), &[span(2)], &record);
    entry.removed(&span(1));
    entry.returned(QUEUE, 3);
    entry.delivered_to(QUEUE, 4);
    let (first_entry, first_index, _) = apply(entry.take());
    entry.time(1000);
    entry.refused(SESSION, &RefusedItems::new(2, &[3, 4]));
    entry.batch(SESSION, 2, items, &[], &record);
    entry.set_state(
        &span(3),
        &DeliveryState {
            phase: DeliveryPhase::Parked(DeathReason::Maxlen),
            at: 5,
            returns: 2,
            failures: 1,
        },
    );
    entry.paused(QUEUE, true);
    entry.active(
        QUEUE,
        ConsumerId {
            session: SESSION,
            number: 4,
        },
    );
    let (third_entry, third_index, refusals) = apply(entry.take());
    for cause in ChangeCause::ALL
        .into_iter()
        .take_while(|cause| *cause != ChangeCause::Duplicate)
    {
        entry.cause(cause);
    }
    entry.removed(&MessageSpan {
        count: 4,
        ..span(3)
    });
    entry.unused(QUEUE, 9);
    let (fourth_entry, fourth_index, _) = apply(entry.take());
    // No release since level 5 writes this version with delivery states.
    let unpaged_index = golden_bytes("index-3");
    assert_eq!(
        QueueIndex::decode(&unpaged_index).unwrap().encode(),
        third_index
    );
    vec![
        ("entry-1", first_entry),
        ("index-1", first_index),
        ("entry-3", third_entry),
        ("index-3", unpaged_index),
        ("refusals-3", refusals),
        (
            "stored-3",
            crate::format::stored::value(record.into(), 1000).into(),
        ),
        ("record-4", draft.extended_record()),
        ("entry-4", fourth_entry),
        ("index-4", fourth_index),
        ("index-5", third_index),
    ]
}

/// Returns the bytes of a format that is only read.
fn golden_bytes(name: &str) -> Vec<u8> {
    let mut lines = include_str!("golden.txt").lines();
    let hex = lines
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
        .unwrap();
    let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}

fn to_leader(message: ToQueueLeader) -> Vec<u8> {
    rkyv::to_bytes::<Error>(&message).unwrap().to_vec()
}

fn to_session(event: ToSession) -> Vec<u8> {
    rkyv::to_bytes::<Error>(&event).unwrap().to_vec()
}

fn request(ask: QueueRequestKind) -> Vec<u8> {
    to_leader(ToQueueLeader::Request(QueueRequest {
        session: SESSION,
        id: 5,
        queue: QUEUE,
        kind: ask,
    }))
}

fn wire_messages() -> Vec<(&'static str, Vec<u8>)> {
    let (session, queue, consumer) = (SESSION, QUEUE, 4);
    let batch = ShardBatch {
        shard: ShardId(6),
        session,
        number: 5,
        items: vec![PublishItem {
            queue,
            offset: 8,
            len: 9,
        }],
        settled: vec![SettlementItem {
            queue,
            consumer,
            position: 10,
            settlement: Settlement::Requeue,
        }],
        block: Bytes::new(),
    };
    let subscription = Some(Subscription {
        no_ack: true,
        exclusive: false,
        prefetch: 8,
        needs_permits: true,
    });
    let items = vec![DeliveryItem {
        position: 10,
        consumer,
        block: 0,
        offset: 8,
        len: 9,
        redelivered: true,
    }];
    let response = QueueResponse::GetOk {
        remaining: 6,
        deliveries: Deliveries {
            term: 2,
            items,
            blocks: Vec::new(),
        },
    };
    let options = ConsumerOptions {
        priority: -1,
        timeout_ms: Some(9),
        no_ack: true,
    };
    let remove = QueueOperation::Remove {
        set: MessageSet::Parked,
        positions: vec![10],
    };
    vec![
        ("batch-1", to_leader(ToQueueLeader::Shard(batch))),
        (
            "reattach-1",
            request(QueueRequestKind::Reattach {
                consumer,
                subscription,
                unacked: vec![10],
            }),
        ),
        ("fence-1", request(QueueRequestKind::Fence)),
        ("got-1", to_session(ToSession::Response { id: 5, response })),
        ("cancelled-1", to_session(ToSession::Cancelled { consumer })),
        (
            "terms-3",
            request(QueueRequestKind::ConsumerOptions { consumer, options }),
        ),
        ("remove-3", request(QueueRequestKind::Admin(remove.into()))),
        (
            "timed-out-3",
            to_session(ToSession::TimedOut {
                consumer,
                positions: vec![10],
                timeout_ms: 9,
            }),
        ),
        (
            "ages-4",
            request(QueueRequestKind::UnackedAges {
                consumer,
                ages: vec![UnackedAge {
                    position: 10,
                    unacked_ms: 9,
                }],
            }),
        ),
    ]
}

/// Minimal examples of the remaining message and event variants.
fn remaining_wire_messages() -> Vec<(&'static str, Vec<u8>)> {
    let (session, queue, consumer) = (SESSION, QUEUE, 4);
    let to_consumer = |call| {
        let consumer = ConsumerId { session, number: 4 };
        to_leader(ToQueueLeader::Consumer(ConsumerControl {
            consumer,
            queue,
            action: call,
        }))
    };
    let operate = |operation: QueueOperation| request(QueueRequestKind::Admin(operation.into()));
    let response = |response| to_session(ToSession::Response { id: 5, response });
    let publish = PublishBatch {
        session,
        number: 5,
        items: vec![PublishItem {
            queue,
            offset: 8,
            len: 9,
        }],
        block: Bytes::new(),
    };
    let settled = |settlement| SettlementItem {
        queue,
        consumer,
        position: 10,
        settlement,
    };
    let settle = SettlementBatch {
        session,
        items: vec![settled(Settlement::Accept), settled(Settlement::Requeue)],
    };
    let subscription = Subscription {
        no_ack: false,
        exclusive: true,
        prefetch: 8,
        needs_permits: false,
    };
    let delivery = DeliveryItem {
        position: 10,
        consumer,
        block: 0,
        offset: 8,
        len: 9,
        redelivered: false,
    };
    let deliveries = Deliveries {
        term: 2,
        items: vec![delivery],
        blocks: Vec::new(),
    };
    let cursor = BrowseCursor {
        rank: -1,
        due_ms: 9,
        position: 10,
    };
    let browsed = BrowsedMessage {
        cursor,
        redelivered: true,
        age_ms: 8,
        reason: Some(DeathReason::Expired),
        record: vec![6],
    };
    vec![
        ("publish-1", to_leader(ToQueueLeader::Publish(publish))),
        ("settle-1", to_leader(ToQueueLeader::Settle(settle))),
        (
            "session-gone-1",
            to_leader(ToQueueLeader::SessionGone(session)),
        ),
        ("credit-1", to_consumer(ControlAction::Credit(8))),
        ("grant-1", to_consumer(ControlAction::GrantPermits(8))),
        (
            "by-leave-1",
            to_consumer(ControlAction::SetNeedsPermits(true)),
        ),
        ("release-1", to_consumer(ControlAction::Release)),
        ("count-1", request(QueueRequestKind::Count)),
        (
            "consume-1",
            request(QueueRequestKind::Consume {
                consumer,
                subscription,
                tag: vec![6],
            }),
        ),
        ("cancel-1", request(QueueRequestKind::Cancel { consumer })),
        (
            "get-1",
            request(QueueRequestKind::Get {
                consumer,
                no_ack: true,
            }),
        ),
        ("purge-1", request(QueueRequestKind::Purge)),
        (
            "delete-1",
            request(QueueRequestKind::Delete {
                if_unused: true,
                if_empty: false,
                user: "u".into(),
                peer: "p".into(),
            }),
        ),
        (
            "deliveries-1",
            to_session(ToSession::Deliveries(deliveries)),
        ),
        (
            "published-1",
            to_session(ToSession::Published {
                shard: Some(ShardId(6)),
                number: 5,
                refused: vec![8],
            }),
        ),
        (
            "ask-leave-1",
            to_session(ToSession::RequestPermits { consumer }),
        ),
        (
            "give-back-1",
            to_session(ToSession::ReturnPermits {
                consumer,
                unused: 8,
            }),
        ),
        ("done-1", response(QueueResponse::Done)),
        (
            "counts-1",
            response(QueueResponse::Counts {
                messages: 8,
                consumers: 9,
            }),
        ),
        ("counted-1", response(QueueResponse::MessageCount(8))),
        ("empty-1", response(QueueResponse::Empty)),
        (
            "refused-1",
            response(QueueResponse::Refused {
                code: 404,
                text: "t".into(),
            }),
        ),
        ("not-here-1", response(QueueResponse::NotLeader)),
        (
            "attached-1",
            response(QueueResponse::Attached { lost: vec![10] }),
        ),
        (
            "activity-3",
            to_session(ToSession::Activity {
                consumer,
                active: true,
            }),
        ),
        ("pause-3", operate(QueueOperation::Pause(true))),
        (
            "look-3",
            operate(QueueOperation::Browse {
                set: MessageSet::Ready,
                after: Some(cursor),
                before: 8,
                count: 6,
            }),
        ),
        (
            "unpark-3",
            operate(QueueOperation::Unpark {
                positions: vec![10],
            }),
        ),
        (
            "found-3",
            response(QueueResponse::Browsed {
                messages: vec![browsed],
                next: 11,
            }),
        ),
        ("groups-9", operate(QueueOperation::Groups { count: 6 })),
        (
            "blocked-groups-9",
            response(QueueResponse::Groups(blocked_groups().into())),
        ),
        ("ask-progress-9", operate(QueueOperation::Progress)),
        (
            "progress-9",
            response(QueueResponse::Progress(Box::new(QueueProgress {
                first_unfinished: Some(10),
                next: 11,
            }))),
        ),
        (
            "initial-credit-7",
            request(QueueRequestKind::InitialCredit {
                consumer,
                credit: warren_model::Credit { bytes: 9 },
            }),
        ),
    ]
}

fn early_counts() -> [(&'static str, Vec<u8>); 2] {
    let response = QueueResponse::NeedsCommit;
    [
        (
            "early-count-10",
            request(QueueRequestKind::EarlyCount {
                batch: 8,
                awaits_confirm: false,
            }),
        ),
        (
            "needs-commit-10",
            to_session(ToSession::Response { id: 5, response }),
        ),
    ]
}

fn get_many_request() -> Vec<u8> {
    request(QueueRequestKind::GetMany {
        consumer: 4,
        count: 9,
    })
}

fn prune_request() -> Vec<u8> {
    request(QueueRequestKind::Prune {
        user: "u".into(),
        peer: "p".into(),
    })
}

fn store_messages() -> [(&'static str, Vec<u8>); 2] {
    let operation = QueueOperation::ReadStore(Box::new(store::StoreRead {
        filter: "f".into(),
        after: "a".into(),
        count: 3,
        reserved_bytes: Some(4),
    }));
    let response = QueueResponse::Stored(Box::new(store::StorePage {
        records: vec!["r".into()],
        next: Some("n".into()),
        total: 4,
    }));
    [
        (
            "read-store-11",
            request(QueueRequestKind::Admin(operation.into())),
        ),
        (
            "stored-11",
            to_session(ToSession::Response { id: 5, response }),
        ),
    ]
}

fn ordered_publish_messages() -> [(&'static str, Vec<u8>); 5] {
    let read = QueueOperation::ReadInOrder(Box::new(store::StoreRead {
        filter: "f".into(),
        after: "a".into(),
        count: 3,
        reserved_bytes: None,
    }));
    let page = QueueResponse::StoredInOrder(Box::new(store::OrderedPage {
        page: store::StorePage::default(),
        positions: vec![6],
        end: 7,
    }));
    let query = QueueOperation::AwaitRouting(Box::new(store::RoutingQuery::Tickets(1..2)));
    let progress = QueueResponse::Routing(Box::new(store::RoutingProgress {
        next_ticket: 2,
        failures: vec![(1, store::RoutingFailure::Unreachable(QueueId(4)))],
    }));
    let admin = |operation: QueueOperation| request(QueueRequestKind::Admin(operation.into()));
    let respond = |response| to_session(ToSession::Response { id: 5, response });
    [
        ("read-in-order-12", admin(read)),
        ("stored-in-order-12", respond(page)),
        ("await-routing-12", admin(query)),
        ("routing-12", respond(progress)),
        ("routed-values-12", respond(QueueResponse::RoutedValues(3))),
    ]
}

fn search_messages() -> [(&'static str, Vec<u8>); 2] {
    use crate::protocol::search::{ScanOrder, SearchPurpose, SearchRequest, SearchStep, Selector};
    let operation = QueueOperation::Search(Box::new(SearchRequest {
        set: MessageSet::Parked,
        after: None,
        before: 2,
        count: 3,
        position: Some(4),
        selector: Selector {
            message_id: Some("m".into()),
            routing_key: Some("k".into()),
            headers: vec![5],
            body_contains: Some("b".into()),
            min_age_ms: 6,
            max_age_ms: Some(7),
        },
        purpose: SearchPurpose::Delete,
    }));
    let response = QueueResponse::Searched(Box::new(SearchStep {
        messages: Vec::new(),
        examined: 2,
        last: Some(BrowseCursor::default()),
        is_complete: true,
        total: 3,
        next: 4,
        order: ScanOrder(6),
    }));
    [
        (
            "search-10",
            request(QueueRequestKind::Admin(operation.into())),
        ),
        (
            "searched-10",
            to_session(ToSession::Response { id: 5, response }),
        ),
    ]
}

fn survey_messages() -> [(&'static str, Vec<u8>); 4] {
    use crate::protocol::survey::{QueueSurvey, RunSurvey, Survey, SurveyRequest, SurveyedMessage};
    let response = |response| to_session(ToSession::Response { id: 5, response });
    let cursor = Some(BrowseCursor {
        rank: 1,
        due_ms: 2,
        position: 3,
    });
    let asked = SurveyRequest {
        ttl_ms: Some(4),
        bytes_max: Some(5),
        after: cursor,
        count: 6,
        scale: Some(warren_model::queue_settings::PriorityScale::Classic(7)),
    };
    let queue = Survey::Queue(QueueSurvey {
        bytes_bound: 7,
        has_deadlines: true,
        extends_deadlines: false,
        messages: vec![SurveyedMessage {
            rank: 1,
            body_bytes: 8,
            is_overdue: true,
        }],
        last: cursor,
    });
    let runs = Survey::Runs(RunSurvey {
        added_bytes: 7,
        examined: 8,
        ready: 9,
        resume_after: cursor,
    });
    let stream = Survey::Stream {
        expired: 9,
        overflowed: 10,
    };
    [
        (
            "ask-survey-10",
            request(QueueRequestKind::Admin(
                QueueOperation::Survey(asked.into()).into(),
            )),
        ),
        (
            "queue-survey-10",
            response(QueueResponse::Survey(queue.into())),
        ),
        (
            "stream-survey-10",
            response(QueueResponse::Survey(stream.into())),
        ),
        (
            "run-survey-10",
            response(QueueResponse::Survey(runs.into())),
        ),
    ]
}

fn blocked_groups() -> BlockedGroups {
    BlockedGroups {
        stats: crate::stats::GroupStats {
            blocked: 1,
            waiting: 2,
            ungrouped: 3,
            grouped: 4,
            is_at_skip_limit: true,
        },
        groups: vec![BlockedGroup {
            key: b"k".to_vec(),
            is_truncated: true,
            reason: BlockReason::Delayed,
            consumer: None,
            age_ms: 5,
            waiting: 6,
        }],
    }
}

fn dead_letter_source_formats() -> [(&'static str, Vec<u8>); 2] {
    let source = crate::DeadLetterSource {
        vhost: "/".into(),
        queue: "q".into(),
        target: Some(DeadLetterTarget {
            exchange: "x".into(),
            routing_key: Some("k".into()),
            strategy: Some(DeadLetterStrategy::AtLeastOnce),
        }),
        table_index: 5,
    };
    let (mut entry, mut shard) = (EntryBuilder::default(), ShardState::default());
    entry.dead_letter_source(QUEUE, &source);
    let entry = entry.take();
    for end in 2..=entry.len() {
        let applied = shard.apply(1, &entry[..end], &mut |_| ());
        assert_eq!(applied.is_ok(), end == entry.len());
    }
    let index = shard.queue(QUEUE).unwrap().encode();
    let decoded = QueueIndex::decode(&index).unwrap();
    assert_eq!(decoded.dead_letter_source(), Some(&source.into()));
    [
        ("entry-source-9", entry.to_vec()),
        ("index-source-9", index),
    ]
}

fn early_delivery_formats() -> [(&'static str, Vec<u8>); 3] {
    let (mut entry, mut shard) = (EntryBuilder::default(), ShardState::default());
    entry.early(QUEUE);
    entry.skipped(QUEUE, 1 + crate::EARLY_MAX);
    let entry = entry.take();
    shard.apply(1, &entry, &mut |_| ()).unwrap();
    let batch = ShardBatch {
        shard: ShardId(6),
        session: SESSION,
        number: 5,
        items: vec![PublishItem {
            queue: QUEUE,
            offset: 8,
            len: 9,
        }],
        settled: Vec::new(),
        block: Bytes::new(),
    };
    let unawaited = UnawaitedBatch {
        first_term: 2,
        batch,
    };
    [
        ("entry-early-12", entry.to_vec()),
        ("index-early-12", shard.queue(QUEUE).unwrap().encode()),
        (
            "unawaited-12",
            to_leader(ToQueueLeader::Unawaited(unawaited.into())),
        ),
    ]
}

fn unacked_messages() -> [(&'static str, Vec<u8>); 2] {
    let operation = QueueOperation::Unacked { count: 6 };
    let response = QueueResponse::Unacked(vec![UnackedDelivery {
        consumer: ConsumerId {
            session: SESSION,
            number: 4,
        },
        age_ms: 7,
        delivery_count: 8,
        body_bytes: 9,
    }]);
    [
        (
            "list-unacked-12",
            request(QueueRequestKind::Admin(operation.into())),
        ),
        (
            "unacked-12",
            to_session(ToSession::Response { id: 5, response }),
        ),
    ]
}

#[test]
fn formats_match_golden_bytes() {
    let hex = |bytes: Vec<u8>| {
        bytes
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
    };
    let formats = stored_formats()
        .into_iter()
        .chain(wire_messages())
        .chain(remaining_wire_messages())
        .chain(dead_letter_source_formats())
        .chain(links::stored_formats())
        .chain(links::requests())
        .chain(links::notices())
        .chain(search_messages())
        .chain(survey_messages())
        .chain(links::reservations())
        .chain(early_counts())
        .chain([
            ("prune-10", prune_request()),
            ("get-many-12", get_many_request()),
        ])
        .chain(store_messages())
        .chain(ordered_publish_messages())
        .chain(early_delivery_formats())
        .chain(unacked_messages());
    let actual: String = formats
        .map(|(name, bytes)| format!("{name} {}\n", hex(bytes)))
        .collect();
    assert!(
        actual == include_str!("golden.txt"),
        "encoded bytes differ from golden.txt; actual:\n{actual}"
    );
}

#[test]
fn archived_message_sizes_match_first_release() {
    assert_eq!(
        (
            size_of::<ArchivedToQueueLeader>(),
            size_of::<ArchivedToSession>()
        ),
        (62, 34)
    );
}
