//! AMQP transactions (the `tx` class): publishes and settlements that are deferred until tx.commit
//! and discarded by tx.rollback.
//!
//! A publish is validated and routed immediately, and the host keeps it ([`warren_session_host::Publishing::stage`]). A
//! settlement's delivery tag is validated immediately, and the settlement is staged. On commit, the
//! host enqueues the publishes, and the settlements are applied only after the queues have accepted
//! them all. A failed commit closes the channel, which requeues its deliveries. A client that moves
//! messages between queues therefore loses none.
//!
//! Unlike in RabbitMQ, frames that follow a commit wait for its reply instead of being refused, and
//! the size of a connection's transactions is limited.

use super::Channel;
use super::basic::unknown_tag;
use super::publish::{CompletePublish, unavailable};
use super::requests::Continuation;
use crate::connection::SessionCore;
use crate::{FrameOutcome, ProtocolError};
use warren_amqp091::Method;
use warren_model::{Refusal, Settlement};
use warren_session_host::{BufferedBytes, Host, HostRequest, Publish, PublishStatus};

/// Maximum bytes of uncommitted publishes per connection. The limit is raised to twice the maximum
/// message size if that is larger.
const UNCOMMITTED_BYTES_MAX: u64 = 128 << 20;
/// Estimated host memory per staged publish, excluding its content. The next constant is the
/// estimate per destination queue.
const BYTES_PER_PUBLISH: usize = 256;
const BYTES_PER_QUEUE: usize = 16;

/// A channel's publishes since its last commit or rollback.
#[derive(Debug)]
pub(crate) struct Transaction {
    pub(crate) publishes: u64,
    /// Encoded basic.return frames for unroutable mandatory messages, written at commit.
    returns: Vec<u8>,
    returned: u64,
    dropped: u64,
    unfinished: BufferedBytes,
}

impl Transaction {
    fn begin(core: &SessionCore) -> Box<Self> {
        Box::new(Self {
            publishes: 0,
            returns: Vec::new(),
            returned: 0,
            dropped: 0,
            unfinished: core.unfinished.charge(0),
        })
    }

    /// Adds a publish to the transaction.
    pub(crate) fn stage(
        &mut self,
        core: &SessionCore,
        message: &CompletePublish<'_>,
        publish: &Publish<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let max = UNCOMMITTED_BYTES_MAX.max(core.message_max.saturating_mul(2));
        if core.unfinished.get() > max {
            let text =
                format!("transaction too large: a connection may have {max} bytes uncommitted");
            return Err(Refusal::precondition_failed(text).into());
        }
        let bytes = message.len() + BYTES_PER_PUBLISH;
        match host.stage(publish, message.mandatory) {
            PublishStatus::Routed(queues) => self
                .unfinished
                .add(bytes + queues as usize * BYTES_PER_QUEUE),
            PublishStatus::Unroutable | PublishStatus::Remembered(_) if message.mandatory => {
                message.write_return(publish.channel, core.frame_max, &mut self.returns);
                self.unfinished.add(bytes);
                self.returned += 1;
            }
            PublishStatus::Remembered(_) => self.unfinished.add(bytes),
            PublishStatus::Unroutable => self.dropped += 1,
            PublishStatus::Refused(refusal) => return Err(refusal.into()),
            PublishStatus::Busy => return Ok(FrameOutcome::HostBusy),
            PublishStatus::Unavailable(reason) => return Err(unavailable(&reason)),
        }
        self.publishes += 1;
        Ok(FrameOutcome::Done)
    }
}

impl Channel {
    pub(crate) fn tx_select(
        &mut self,
        core: &mut SessionCore,
    ) -> Result<FrameOutcome, ProtocolError> {
        if self.confirms.is_some() {
            return Err(
                Refusal::precondition_failed("cannot switch from confirm to tx mode").into(),
            );
        }
        self.transaction
            .get_or_insert_with(|| Transaction::begin(core));
        self.write_reply(core, false, Method::TxSelectOk)
    }

    pub(crate) fn tx_commit(
        &mut self,
        core: &mut SessionCore,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        if !host.can_commit(self.number) {
            return Ok(FrameOutcome::HostBusy);
        }
        let ended = *self.next_transaction(core)?;
        core.out.extend_from_slice(&ended.returns);
        self.count(core, |counts| {
            counts.publish += ended.publishes;
            counts.return_unroutable += ended.returned;
            counts.drop_unroutable += ended.dropped;
        });
        let waiting = Continuation::Committed {
            _unfinished: ended.unfinished,
        };
        self.send_request(core, false, waiting, HostRequest::Commit, host)
    }

    pub(crate) fn tx_rollback(
        &mut self,
        core: &mut SessionCore,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        self.next_transaction(core)?;
        host.roll_back(self.number);
        self.unacked.restore();
        self.write_reply(core, false, Method::TxRollbackOk)
    }

    /// Begins the next transaction, and returns the one that ends.
    fn next_transaction(&mut self, core: &SessionCore) -> Result<Box<Transaction>, Refusal> {
        match &mut self.transaction {
            Some(transaction) => Ok(std::mem::replace(transaction, Transaction::begin(core))),
            None => Err(Refusal::precondition_failed("channel is not transactional")),
        }
    }

    /// Stages an ack, nack or reject until the transaction commits.
    pub(crate) fn settle_at_commit(
        &mut self,
        tag: u64,
        multiple: bool,
        settlement: Settlement,
    ) -> Result<FrameOutcome, ProtocolError> {
        let selects_all = multiple && tag == 0;
        if !selects_all && !self.unacked.contains(tag) {
            return Err(unknown_tag(tag));
        }
        self.unacked.stage(tag, multiple, settlement);
        Ok(FrameOutcome::Done)
    }

    /// Applies the staged settlements, after the queues have accepted the commit's publishes.
    pub(crate) fn settle_committed(&mut self, core: &mut SessionCore, host: &mut impl Host) {
        for (unacked, settlement) in self.unacked.take_staged() {
            core.settle(&unacked, settlement, &mut self.global_prefetch, host);
            self.count(core, |counts| {
                counts.ack += u64::from(settlement == Settlement::Accept)
            });
        }
        core.grant_permits(&mut self.global_prefetch, host);
    }
}
