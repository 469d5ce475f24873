//! Converts the contents of a queue index to the types of the backup format.

use super::{SelectedKind, SelectedQueue};
use bytes::Bytes;
use warren_backup::{
    DetachedKey, Frame, Key, MessageState, Phase, Placement, PublisherSequence, QueueInfo,
    QueueKind, QueueNumber, Reason, StreamNames, StreamOffsets,
};
use warren_model::QueueId;
use warren_model::metadata::{OrderStamp, without_spans};
use warren_queue::delivery_state::{DeathReason, DeliveryPhase, DeliveryState};
use warren_queue::index::QueueIndex;
use warren_queue::stream::StreamIndex;
use warren_queue::{ExportedKey, TtlHistory};

/// Describes a queue. It has no index if it was never used.
pub fn queue_frame(queue: SelectedQueue, index: Option<&QueueIndex>) -> Frame {
    let kind = match queue.kind {
        SelectedKind::Queue => QueueKind::Queue,
        SelectedKind::History => QueueKind::History,
        SelectedKind::Retained => QueueKind::Retained,
        SelectedKind::Stream => QueueKind::Stream(index.and_then(offsets).unwrap_or_default()),
    };
    Frame::Queue(QueueInfo {
        number: QueueNumber(queue.id),
        vhost: queue.vhost,
        name: queue.name,
        kind,
        is_paused: index.is_some_and(QueueIndex::is_paused),
        is_restoring: index
            .and_then(QueueIndex::load_progress)
            .is_some_and(|load| load.is_loading()),
        ttls: index
            .and_then(QueueIndex::ttl_history)
            .filter(|_| kind == QueueKind::Queue)
            .map_or_else(Vec::new, TtlHistory::steps),
    })
}

fn offsets(index: &QueueIndex) -> Option<StreamOffsets> {
    index.stream().map(|stream| StreamOffsets {
        start: stream.first_stored_offset(),
        first: stream.first_offset(),
        next: stream.next_offset(),
    })
}

/// Returns `None` if the stream has neither stored offsets nor named publishers.
pub(super) fn tracking_frame(queue: QueueId, stream: &StreamIndex) -> Option<Frame> {
    let offsets = stream
        .named_offsets()
        .map(|(name, offset)| (name.to_vec(), offset));
    let publishers = stream
        .named_publishers()
        .map(|(name, sequence, offset)| PublisherSequence {
            reference: name.to_vec(),
            sequence,
            offset,
        });
    let names = StreamNames {
        offsets: offsets.collect(),
        publishers: publishers.collect(),
    };
    (names != StreamNames::default()).then_some(Frame::Tracking(QueueNumber(queue.0), names))
}

pub(super) fn keys_frame(queue: QueueId, keys: &[ExportedKey]) -> Frame {
    let detached = keys.iter().map(|exported| DetachedKey {
        key: key(*exported),
        position: exported.position,
    });
    Frame::Keys(QueueNumber(queue.0), detached.collect())
}

/// Returns a record as a backup has it. With its stamp, a subscriber would take a restored message for a
/// repeat of one that it has had. With its mark, a restore would add spans to old traces.
pub(super) fn exported_record(record: Bytes) -> Bytes {
    let record = without_spans(&record).map_or(record, Into::into);
    OrderStamp::remove(&record).map_or(record, Into::into)
}

pub(super) fn placement(queue: QueueId, index: &QueueIndex, position: u64) -> Placement {
    Placement {
        state: index.states().get(position).map(state),
        key: index.exported_key(position).map(key),
        ..Placement::new(QueueNumber(queue.0), position)
    }
}

fn key(
    ExportedKey {
        hash, expires_ms, ..
    }: ExportedKey,
) -> Key {
    Key { hash, expires_ms }
}

pub(super) fn state(state: DeliveryState) -> MessageState {
    MessageState {
        phase: match state.phase {
            DeliveryPhase::Ready => Phase::Ready,
            DeliveryPhase::Delayed => Phase::Delayed,
            DeliveryPhase::DeadLettering(death) => Phase::DeadLettering(reason(death)),
            DeliveryPhase::Parked(death) => Phase::Parked(reason(death)),
        },
        at: state.at,
        returns: state.returns,
        failures: state.failures,
    }
}

fn reason(death: DeathReason) -> Reason {
    match death {
        DeathReason::Rejected => Reason::Rejected,
        DeathReason::Expired => Reason::Expired,
        DeathReason::Maxlen => Reason::Maxlen,
        DeathReason::DeliveryLimit => Reason::DeliveryLimit,
    }
}
