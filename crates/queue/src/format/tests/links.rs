//! The formats of link consumers and annotations.

use super::*;
use crate::message::amend::rewrite_for_link;
use crate::protocol::link::*;
use crate::testing::annotations;
use warren_model::consumer::Modification;

pub(super) fn stored_formats() -> [(&'static str, Vec<u8>); 3] {
    let record = plain(1).with_ttl(9).record();
    let (mut entry, mut shard) = (EntryBuilder::default(), ShardState::default());
    entry.batch(
        SESSION,
        1,
        [(QUEUE, 0, record.len() as u32)].into_iter(),
        &[],
        &record,
    );
    shard.apply(1, &entry.take(), &mut |_| ()).unwrap();
    entry.annotated(QUEUE, 1, &annotations("x-a", "b"));
    let entry = entry.take();
    for end in 2..=entry.len() {
        let applied = shard.apply(2, &entry[..end], &mut |_| ());
        assert_eq!(applied.is_ok(), end == entry.len());
    }
    let index = shard.queue(QUEUE).unwrap().encode();
    let state = DeliveryState {
        returns: 3,
        failures: 2,
        ..DeliveryState::default()
    };
    [
        ("entry-annotated-9", entry.to_vec()),
        ("index-annotated-9", index),
        (
            "record-counts-9",
            rewrite_for_link(&record, state).unwrap().into(),
        ),
    ]
}

pub(super) fn requests() -> [(&'static str, Vec<u8>); 4] {
    let (session, queue, consumer) = (SESSION, QUEUE, 4);
    let link = LinkRequest {
        consumer,
        grant: LinkGrant {
            generation: 1,
            sequence: 2,
            limit: 3,
            drain: true,
            wants_report: false,
            timeouts: 5,
            is_suspended: true,
        },
        attach: Some(LinkAttach {
            subscription: Subscription {
                no_ack: true,
                exclusive: false,
                prefetch: 0,
                needs_permits: false,
            },
            unacked: Some(vec![6]),
        }),
    };
    let detach = ConsumerControl {
        consumer: ConsumerId { session, number: 4 },
        queue,
        action: ControlAction::Detach,
    };
    let item = |settlement| SettlementItem {
        queue,
        consumer,
        position: 8,
        settlement,
    };
    let items = vec![item(Settlement::FailAndDiscard), item(Settlement::Modify)];
    [
        ("link-9", request(QueueRequestKind::Link(link.into()))),
        ("detach-9", to_leader(ToQueueLeader::Consumer(detach))),
        (
            "settle-9",
            to_leader(ToQueueLeader::Settle(SettlementBatch { session, items })),
        ),
        ("modification-9", modification()),
    ]
}

pub(super) fn reservations() -> [(&'static str, Vec<u8>); 5] {
    let control = |action| {
        let session = SESSION;
        to_leader(ToQueueLeader::Consumer(ConsumerControl {
            consumer: ConsumerId { session, number: 4 },
            queue: QUEUE,
            action,
        }))
    };
    let response = QueueResponse::NeedsReservation(8);
    [
        (
            "offer-10",
            to_session(ToSession::Offer {
                consumer: 4,
                count: 8,
            }),
        ),
        (
            "reserve-10",
            to_session(ToSession::Reserve {
                consumer: 4,
                bytes: 8,
            }),
        ),
        ("reserved-10", control(ControlAction::Reserved(8))),
        (
            "reservation-delayed-10",
            control(ControlAction::ReservationDelayed),
        ),
        (
            "needs-reservation-10",
            to_session(ToSession::Response { id: 5, response }),
        ),
    ]
}

fn modification() -> Vec<u8> {
    let modification = Modification {
        failed: true,
        undeliverable: false,
        annotations: b"\x01aV",
        due_ms: Some(9),
    };
    let mut block = Vec::new();
    encode_modification(8, &modification, &mut block);
    assert_eq!(decode_modification(&block, 0), Some((8, modification)));
    assert_eq!(decode_modification(&block, u64::MAX), None);
    assert!((0..block.len()).all(|end| decode_modification(&block[..end], 0).is_none()));
    block
}

pub(super) fn notices() -> [(&'static str, Vec<u8>); 5] {
    let events = [
        ("link-attached-9", LinkEvent::Attached),
        (
            "link-report-9",
            LinkEvent::Report {
                sequence: 2,
                available: 3,
            },
        ),
        (
            "link-activity-9",
            LinkEvent::Activity {
                is_active: true,
                is_quorum: false,
            },
        ),
        (
            "link-timed-out-9",
            LinkEvent::TimedOut {
                positions: vec![5],
                timeout_ms: 6,
            },
        ),
        ("link-dropped-9", LinkEvent::AnnotationsDropped),
    ];
    events.map(|(name, event)| {
        let notice = LinkNotice {
            consumer: 4,
            generation: 1,
            event,
        };
        (name, to_session(ToSession::Link(notice.into())))
    })
}
