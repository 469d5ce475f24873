//! Charges each consumer's memory to its virtual host, and refuses the consumers of one that leaks them.

use super::SessionHost;
use crate::registry::QueueUse;
use warren_admission::ConsumerMemory;
use warren_memory::{Charge, Pool};
use warren_model::{QueueId, Refusal};

/// The approximate memory of a consumer in its session and at its queue's leader, without its tag.
pub(super) const CONSUMER_BYTES: usize = 1024;
/// The same for a stream's consumer, which has two tasks.
pub(super) const STREAM_CONSUMER_BYTES: usize = 8 << 10;
/// How many copies of a consumer's tag and arguments are kept.
const TEXT_COPIES: usize = 4;

/// A consumer's entry in the registry, and its memory.
pub(super) struct AdmittedConsumer {
    _queue_use: QueueUse,
    _charge: Charge,
}

impl SessionHost {
    /// Admits a consumer of `queue` that takes `bytes`, and whose tag and arguments have `text_bytes`.
    pub(super) fn admit_consumer(
        &self,
        queue: QueueId,
        bytes: usize,
        text_bytes: usize,
    ) -> Result<AdmittedConsumer, Refusal> {
        let (ledger, registry) = (&self.handles.alarms.memory, &self.handles.registry);
        let owner = ledger.owner(self.identity.vhost());
        let memory = ConsumerMemory {
            used: ledger.used(Pool::Consumers),
            limit: ledger.limit(Pool::Consumers),
        };
        let held = owner.consumer_bytes();
        let is_refused = memory.is_large_share(held) && registry.has_consumers(queue);
        registry.note_consumer(owner.name(), queue, self.id.number, is_refused);
        if is_refused {
            return Err(Refusal::precondition_failed(format!(
                "the consumers of vhost '{}' take {held} bytes of this node's memory, so a queue that has one gets no more; cancel unused consumers",
                owner.name()
            )));
        }
        let mut charge = ledger.charge(Pool::Consumers);
        charge.assign(&owner);
        charge.set((bytes + TEXT_COPIES * text_bytes) as u64);
        Ok(AdmittedConsumer {
            _queue_use: QueueUse::new(registry, self.id.number, queue),
            _charge: charge,
        })
    }
}
