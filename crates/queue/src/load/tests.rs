//! Pins the encoding of loads between nodes.

use super::*;
use crate::protocol::{QueueOperation, QueueResponse};
use crate::types::delivery_state::{DeathReason, DeliveryPhase};
use rkyv::rancor::Error;

#[test]
fn request_and_response_match_golden_digests() {
    let (queue, key) = (
        QueueId(1),
        LoadedKey {
            hash: [2; 16],
            expires_ms: 3,
        },
    );
    let state = DeliveryState {
        phase: DeliveryPhase::Parked(DeathReason::Expired),
        at: 4,
        returns: 5,
        failures: 6,
    };
    let placed = LoadedPlacement {
        queue,
        position: 7,
        state: Some(state),
        key: Some(key),
        offset: Some(8),
    };
    let publisher = LoadedPublisher {
        reference: b"p".into(),
        sequence: 9,
        offset: 10,
    };
    let request = QueueOperation::Load(Box::new(LoadRequest {
        options: RestoreOptions {
            id: [11; 16],
            appends: true,
            restarts_ttl: false,
        },
        targets: vec![LoadTarget {
            queue,
            is_paused: true,
            offsets: Some(LoadedOffsets {
                start: 12,
                first: 13,
                next: 14,
            }),
        }],
        step: LoadStep::Load(vec![
            LoadItem::Message(LoadedMessage {
                record: "r".into(),
                arrived_ms: 15,
                placements: vec![placed],
            }),
            LoadItem::Key(queue, key),
            LoadItem::StoredOffset(queue, b"c".into(), 16),
            LoadItem::Publisher(queue, publisher),
        ]),
    }));
    let response = QueueResponse::Load(Box::new(LoadResponse::States(vec![
        TargetState::Loaded {
            next_position: 1,
            messages: 2,
        },
        TargetState::Conflict(LoadConflict::NotDurable),
    ])));
    let encoded = [
        rkyv::to_bytes::<Error>(&request),
        rkyv::to_bytes::<Error>(&response),
    ];
    let digests = encoded.map(|bytes| blake3::hash(&bytes.unwrap()).to_hex()[..16].to_owned());
    assert_eq!(digests, ["24b1c863c3a3fd64", "b2f524e9f4f48508"]);
}
