//! Validates a [`LoadRequest`]. Its contents come from a file, and replicas trust their log, so the
//! leader checks all of it before it logs any.

use super::{LoadItem, LoadRequest, LoadStep, LoadedMessage, LoadedOffsets, LoadedPlacement};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use warren_amqp091::Properties;
use warren_model::QueueId;
use warren_model::message::{Message, extension};
use warren_model::metadata::RecordFlags;

/// The largest position, offset or arrival time. Later arithmetic on them cannot overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// Why the input for a queue is invalid.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidLoad {
    #[error("the request must describe it exactly once")]
    Target,
    #[error("a message is malformed")]
    Record,
    #[error("its messages are out of order")]
    Order,
    #[error("a position, offset, time or name is out of range")]
    Range,
    #[error("the contents of queues and streams are mixed up")]
    Kind,
}

/// What has been seen of one target.
struct Seen {
    is_stream: bool,
    next_position: u64,
}

impl LoadRequest {
    pub(crate) fn validate(&self) -> Result<(), (QueueId, InvalidLoad)> {
        let mut targets = BTreeMap::new();
        for target in &self.targets {
            let seen = Seen {
                is_stream: target.offsets.is_some(),
                next_position: 0,
            };
            let is_sorted = |o: LoadedOffsets| [o.start, o.first, o.next, NUMBER_MAX].is_sorted();
            require(
                targets.insert(target.queue, seen).is_none(),
                InvalidLoad::Target,
            )
            .and(require(
                target.offsets.is_none_or(is_sorted),
                InvalidLoad::Range,
            ))
            .map_err(|error| (target.queue, error))?;
        }
        let LoadStep::Load(items) = &self.step else {
            return Ok(());
        };
        for item in items {
            for (n, queue) in item.queues().enumerate() {
                let seen = targets.get_mut(&queue).ok_or(InvalidLoad::Target);
                seen.and_then(|seen| seen.check(item, n))
                    .map_err(|error| (queue, error))?;
            }
        }
        Ok(())
    }
}

impl Seen {
    /// Checks the part of an item that is for its `n`th queue.
    fn check(&mut self, item: &LoadItem, n: usize) -> Result<(), InvalidLoad> {
        let name = match item {
            LoadItem::Message(message) => {
                require(
                    n > 0 || is_well_formed(&message.record),
                    InvalidLoad::Record,
                )?;
                return self.check_placement(message, &message.placements[n]);
            }
            LoadItem::Key(..) | LoadItem::Ttls(..) => {
                return require(!self.is_stream, InvalidLoad::Kind);
            }
            LoadItem::StoredOffset(_, name, _) => name,
            LoadItem::Publisher(_, publisher) => &publisher.reference,
        };
        require(self.is_stream, InvalidLoad::Kind)?;
        require(name.len() <= u8::MAX.into(), InvalidLoad::Range)
    }

    fn check_placement(
        &mut self,
        message: &LoadedMessage,
        placed: &LoadedPlacement,
    ) -> Result<(), InvalidLoad> {
        let fits = match self.is_stream {
            true => placed.state.is_none() && placed.key.is_none(),
            false => {
                placed.offset.is_none()
                    && !RecordFlags::of(&message.record).has(RecordFlags::AMQP10)
            }
        };
        require(fits, InvalidLoad::Kind)?;
        // A publisher may choose any delay, so a due time has no limit.
        let state = placed.state.filter(|state| state.due_ms().is_none());
        let numbers = [
            message.arrived_ms,
            placed.position,
            placed.offset.unwrap_or(0),
            state.map_or(0, |state| state.at),
        ];
        require(numbers.iter().all(|n| *n <= NUMBER_MAX), InvalidLoad::Range)?;
        let lowest = std::mem::replace(&mut self.next_position, placed.position + 1);
        require(placed.position >= lowest, InvalidLoad::Order)
    }
}

/// Whether the bytes are exactly one record. The store would take any excess for an arrival time.
fn is_well_formed(record: &[u8]) -> bool {
    Message::read(record, 0).is_ok_and(|message| {
        // Readers accept any properties in a stream's AMQP 1.0 entry.
        let is_opaque = RecordFlags::of(record).has(RecordFlags::AMQP10);
        message.record_len() + extension(record).len() == record.len()
            && (is_opaque || Properties::parse(message.properties).is_ok())
    })
}

fn require(is_valid: bool, error: InvalidLoad) -> Result<(), InvalidLoad> {
    is_valid.ok_or(error)
}
