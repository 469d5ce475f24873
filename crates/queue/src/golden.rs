//! Holds the stored forms and those between nodes to their bytes: a form that is released never
//! changes. `golden.txt` has one line for each; a new form gets a new line.

use crate::calls::*;
use crate::cause::Cause;
use crate::entry::{Builder, Span};
use crate::index::Index;
use crate::mark::{Mark, Reason, State};
use crate::refusals::Refused;
use crate::shard::Shard;
use crate::testing::{Draft, plain};
use bytes::Bytes;
use rkyv::rancor::Error;
use warren_model::{
    ConsumerId, Incarnation, Level, NodeId, QueueId, SessionId, Settlement, ShardId, Subscription,
    Terms,
};

const QUEUE: QueueId = QueueId(7);
const SESSION: SessionId = SessionId {
    node: NodeId(1),
    incarnation: Incarnation(2),
    number: 3,
};

fn stored_forms() -> Vec<(&'static str, Vec<u8>)> {
    let draft = Draft {
        priority: Some(4),
        ..plain(1).living(9).with("x-delay", 5)
    };
    let record = draft.record();
    let items = [(QUEUE, 0, record.len() as u32); 3].into_iter();
    let span = |position| Span {
        queue: QUEUE,
        position,
        count: 1,
    };
    let (mut entry, mut shard) = (Builder::default(), Shard::default());
    let mut apply = |entry: Bytes| {
        shard.apply(1, &entry, &mut |_| ()).unwrap();
        (
            entry.to_vec(),
            shard.queue(QUEUE).unwrap().encode(Level(4)),
            shard.refusals().encode(),
        )
    };
    entry.batch(SESSION, 1, items.clone(), &[span(2)], &record);
    entry.removed(&span(1));
    entry.returned(QUEUE, 3);
    entry.delivered_to(QUEUE, 4);
    let (first_entry, first_index, _) = apply(entry.take());
    entry.time(1000);
    entry.refused(SESSION, &Refused::new(2, &[3, 4]));
    entry.batch(SESSION, 2, items, &[], &record);
    entry.marked(
        &span(3),
        &Mark {
            state: State::Parked(Reason::Maxlen),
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
    for cause in Cause::ALL {
        entry.cause(cause);
    }
    entry.removed(&Span {
        count: 4,
        ..span(3)
    });
    entry.unused(QUEUE, 9);
    let (fourth_entry, fourth_index, _) = apply(entry.take());
    let fifth_index = Index::decode(&third_index).unwrap().encode(Level(5));
    vec![
        ("entry-1", first_entry),
        ("index-1", first_index),
        ("entry-3", third_entry),
        ("index-3", third_index),
        ("refusals-3", refusals),
        ("stored-3", crate::stored::value(record.into(), 1000).into()),
        ("record-4", draft.long_record()),
        ("entry-4", fourth_entry),
        ("index-4", fourth_index),
        ("index-5", fifth_index),
    ]
}

fn to_owner(call: ToOwner) -> Vec<u8> {
    rkyv::to_bytes::<Error>(&call).unwrap().to_vec()
}

fn to_session(event: ToSession) -> Vec<u8> {
    rkyv::to_bytes::<Error>(&event).unwrap().to_vec()
}

fn ask(ask: Ask) -> Vec<u8> {
    to_owner(ToOwner::Ask(Question {
        session: SESSION,
        id: 5,
        queue: QUEUE,
        ask,
    }))
}

fn calls() -> Vec<(&'static str, Vec<u8>)> {
    let (session, queue, consumer) = (SESSION, QUEUE, 4);
    let batch = ShardBatch {
        shard: ShardId(6),
        session,
        number: 5,
        items: vec![Item {
            queue,
            offset: 8,
            len: 9,
        }],
        settled: vec![Settled {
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
        by_leave: true,
    });
    let items = vec![DeliveryItem {
        position: 10,
        consumer,
        block: 0,
        offset: 8,
        len: 9,
        redelivered: true,
    }];
    let answer = Answer::Got {
        remaining: 6,
        deliveries: Deliveries {
            term: 2,
            items,
            blocks: Vec::new(),
        },
    };
    let terms = Terms {
        priority: -1,
        timeout_ms: Some(9),
        no_ack: true,
    };
    let remove = Operation::Remove {
        shelf: Shelf::Parked,
        positions: vec![10],
    };
    vec![
        ("batch-1", to_owner(ToOwner::Shard(batch))),
        (
            "reattach-1",
            ask(Ask::Reattach {
                consumer,
                subscription,
                holds: vec![10],
            }),
        ),
        ("fence-1", ask(Ask::Fence)),
        ("got-1", to_session(ToSession::Answer { id: 5, answer })),
        ("cancelled-1", to_session(ToSession::Cancelled { consumer })),
        ("terms-3", ask(Ask::Terms { consumer, terms })),
        ("remove-3", ask(Ask::Operate(remove.into()))),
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
            ask(Ask::Ages {
                consumer,
                ages: vec![Age {
                    position: 10,
                    held_ms: 9,
                }],
            }),
        ),
    ]
}

/// The other variants of calls and events, as short as they can be made.
fn further_calls() -> Vec<(&'static str, Vec<u8>)> {
    let (session, queue, consumer) = (SESSION, QUEUE, 4);
    let to_consumer = |call| {
        let consumer = ConsumerId { session, number: 4 };
        to_owner(ToOwner::Consumer(ConsumerCall {
            consumer,
            queue,
            call,
        }))
    };
    let operate = |operation: Operation| ask(Ask::Operate(operation.into()));
    let answer = |answer| to_session(ToSession::Answer { id: 5, answer });
    let publish = Batch {
        session,
        number: 5,
        items: vec![Item {
            queue,
            offset: 8,
            len: 9,
        }],
        block: Bytes::new(),
    };
    let settled = |settlement| Settled {
        queue,
        consumer,
        position: 10,
        settlement,
    };
    let settle = Settlements {
        session,
        items: vec![settled(Settlement::Accept), settled(Settlement::Requeue)],
    };
    let subscription = Subscription {
        no_ack: false,
        exclusive: true,
        prefetch: 8,
        by_leave: false,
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
    let cursor = Cursor {
        rank: -1,
        due_ms: 9,
        position: 10,
    };
    let found = Found {
        cursor,
        redelivered: true,
        age_ms: 8,
        reason: Some(Reason::Expired),
        record: vec![6],
    };
    vec![
        ("publish-1", to_owner(ToOwner::Publish(publish))),
        ("settle-1", to_owner(ToOwner::Settle(settle))),
        ("session-gone-1", to_owner(ToOwner::SessionGone(session))),
        ("credit-1", to_consumer(Call::Credit(8))),
        ("grant-1", to_consumer(Call::Grant(8))),
        ("by-leave-1", to_consumer(Call::ByLeave(true))),
        ("release-1", to_consumer(Call::Release)),
        ("count-1", ask(Ask::Count)),
        (
            "consume-1",
            ask(Ask::Consume {
                consumer,
                subscription,
                tag: vec![6],
            }),
        ),
        ("cancel-1", ask(Ask::Cancel { consumer })),
        (
            "get-1",
            ask(Ask::Get {
                consumer,
                no_ack: true,
            }),
        ),
        ("purge-1", ask(Ask::Purge)),
        (
            "delete-1",
            ask(Ask::Delete {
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
        ("ask-leave-1", to_session(ToSession::AskLeave { consumer })),
        (
            "give-back-1",
            to_session(ToSession::GiveBack {
                consumer,
                unused: 8,
            }),
        ),
        ("done-1", answer(Answer::Done)),
        (
            "counts-1",
            answer(Answer::Counts {
                messages: 8,
                consumers: 9,
            }),
        ),
        ("counted-1", answer(Answer::Counted(8))),
        ("empty-1", answer(Answer::Empty)),
        (
            "refused-1",
            answer(Answer::Refused {
                code: 404,
                text: "t".into(),
            }),
        ),
        ("not-here-1", answer(Answer::NotHere)),
        ("attached-1", answer(Answer::Attached { lost: vec![10] })),
        (
            "activity-3",
            to_session(ToSession::Activity {
                consumer,
                active: true,
            }),
        ),
        ("pause-3", operate(Operation::Pause(true))),
        (
            "look-3",
            operate(Operation::Look {
                shelf: Shelf::Ready,
                behind: Some(cursor),
                before: 8,
                count: 6,
            }),
        ),
        (
            "unpark-3",
            operate(Operation::Unpark {
                positions: vec![10],
            }),
        ),
        (
            "found-3",
            answer(Answer::Found {
                messages: vec![found],
                next: 11,
            }),
        ),
    ]
}

#[test]
fn forms_keep_their_bytes() {
    let hex = |bytes: Vec<u8>| {
        bytes
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
    };
    let forms = stored_forms()
        .into_iter()
        .chain(calls())
        .chain(further_calls());
    let now: String = forms
        .map(|(name, bytes)| format!("{name} {}\n", hex(bytes)))
        .collect();
    assert!(now == include_str!("golden.txt"), "they are now:\n{now}");
}

#[test]
fn calls_are_as_large_as_the_first_release_reads_them() {
    assert_eq!(
        (size_of::<ArchivedToOwner>(), size_of::<ArchivedToSession>()),
        (62, 34)
    );
}
