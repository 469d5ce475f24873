//! The state of one AMQP channel, and the dispatch of its frames to method handlers.
//!
//! `Session` calls `Channel::handle_frame` for each frame of an open channel.
//!
//! ```text
//!            channel.open                    error, or channel.close
//!   (none) ───────────────▶ Open ──────────────────────────────▶ Closing
//!      ▲                                                            │ close-ok, of either side
//!      └────────────────────────────────────────────────────────────┘
//! ```
//!
//! In state `Closing`, all frames except channel.close and channel.close-ok are ignored.
//!
//! If the channel had consumers or used basic.get, it releases them and then sends a
//! [`HostRequest::Fence`]. The server's close or close-ok is written only when the fence completes.
//! Until then, a close-ok from the client is ignored, since the client cannot have seen the
//! server's close, and a close from the client gets its close-ok after the server's close.

pub(crate) mod basic;
pub(crate) mod confirms;
pub(crate) mod publish;
pub(crate) mod reply_to;
pub(crate) mod requests;
pub(crate) mod topology;
pub(crate) mod transaction;

use crate::connection::SessionCore;
use crate::consumers::GlobalPrefetch;
use crate::{FrameOutcome, ProtocolError};
use bytes::BytesMut;
use confirms::Confirms;
use publish::PartialPublish;
use reply_to::ReplyConsumer;
use requests::PendingRequest;
use std::collections::{BTreeMap, VecDeque};
use transaction::Transaction;
use warren_amqp091::{
    CHANNEL_ERROR, ChannelClose, ChannelFlowOk, FrameKind, Method, NOT_IMPLEMENTED, RawFrame,
    ShortStr, UNEXPECTED_FRAME, method_id,
};
use warren_model::{Refusal, Settlement};
use warren_session_host::{Host, HostRequest, MessageCounts, SampledCounts, UnackedTags};

/// Number of getters that a channel may keep before it releases idle ones. A getter is the consumer
/// entry that tracks a channel's basic.get deliveries from one queue.
pub(crate) const MIN_GETTER_LIMIT: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ChannelState {
    Open,
    Closing,
}

/// The method that the server sends to close a channel.
#[derive(Debug)]
enum CloseMethod {
    /// channel.close-ok, in reply to the client's close.
    CloseOk,
    /// channel.close. `crossed` is set if the client sent its own close meanwhile; close-ok then
    /// follows.
    Close {
        code: u16,
        text: String,
        method: (u16, u16),
        crossed: bool,
    },
}

#[derive(Debug)]
pub(crate) struct Channel {
    pub(crate) number: u16,
    pub(crate) state: ChannelState,
    /// The publish whose content is arriving frame by frame.
    pub(crate) content: Option<Box<PartialPublish>>,
    pub(crate) confirms: Option<Confirms>,
    /// The current transaction. Set from tx.select on.
    pub(crate) transaction: Option<Box<Transaction>>,
    pub(crate) reply_consumer: Option<ReplyConsumer>,
    /// Whether the channel is on the list of channels with confirms to flush.
    pub(crate) dirty: bool,
    pub(crate) unacked: UnackedTags,
    pub(crate) last_tag: u64,
    /// Maps consumer tags to consumer numbers.
    pub(crate) tags: BTreeMap<Vec<u8>, u32>,
    /// Maps a queue id to the consumer number that tracks this channel's basic.get deliveries from
    /// that queue.
    pub(crate) getters: BTreeMap<u64, u32>,
    /// Number of getters at which the idle ones are released.
    pub(crate) getters_max: usize,
    /// Prefetch count for new consumers (basic.qos without `global`).
    pub(crate) prefetch: u32,
    pub(crate) global_prefetch: GlobalPrefetch,
    /// Requests that are in flight, or whose reply is waiting for an earlier request's reply.
    pub(crate) pending: VecDeque<PendingRequest>,
    /// Complete frames that wait until `pending` is empty. The connection accounts for their size.
    pub(crate) backlog: BytesMut,
    /// The most recently declared queue, which an empty queue name refers to.
    pub(crate) last_queue: Option<String>,
    /// The name generated for a queue whose declaration will be handled again. It must not change,
    /// because an authorization backend is asked about it.
    pub(crate) generated_name: Option<String>,
    /// The channel's message counts.
    pub(crate) counts: SampledCounts,
    /// The id of the pending fence, and the method to send when it completes.
    pending_close: Option<(u64, CloseMethod)>,
}

impl Channel {
    pub(crate) fn new(number: u16) -> Self {
        Self {
            number,
            state: ChannelState::Open,
            content: None,
            confirms: None,
            transaction: None,
            reply_consumer: None,
            dirty: false,
            unacked: UnackedTags::default(),
            last_tag: 0,
            tags: BTreeMap::new(),
            getters: BTreeMap::new(),
            getters_max: MIN_GETTER_LIMIT,
            prefetch: 0,
            global_prefetch: GlobalPrefetch::default(),
            pending: VecDeque::new(),
            backlog: BytesMut::new(),
            last_queue: None,
            generated_name: None,
            counts: SampledCounts::default(),
            pending_close: None,
        }
    }

    /// Handles a frame of an open channel. On an error, the caller closes the channel or the
    /// connection and supplies the offending method's id.
    pub(crate) fn handle_frame(
        &mut self,
        core: &mut SessionCore,
        frame: &RawFrame<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        match frame.kind {
            FrameKind::Method => {
                if let Some(content) = &self.content {
                    return Err(unexpected(content.unexpected_method_text()));
                }
                let result = self.handle_method(core, Method::decode(frame.payload)?, host);
                self.wait_if_undecided(core, result, host)
            }
            FrameKind::Header => self.content_header(core, frame.payload, host),
            FrameKind::Body => self.content_body(core, frame.payload, host),
            FrameKind::Heartbeat => Err(unexpected("heartbeat frame on a channel other than 0")),
        }
    }

    fn handle_method(
        &mut self,
        core: &mut SessionCore,
        method: Method<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        if !self.pending.is_empty() && !self.can_pipeline(core, &method) {
            return Ok(FrameOutcome::Stall);
        }
        match method {
            Method::BasicPublish(m) => self.begin_publish(&m),
            Method::BasicAck(m) => {
                let before = self.unacked.len();
                let flow =
                    self.settle(core, m.delivery_tag, m.multiple, Settlement::Accept, host)?;
                let acked = (before - self.unacked.len()) as u64;
                self.count(core, |counts| counts.ack += acked);
                Ok(flow)
            }
            Method::BasicNack(m) => self.settle(
                core,
                m.delivery_tag,
                m.multiple,
                rejection_settlement(m.requeue, Settlement::Requeue),
                host,
            ),
            Method::BasicReject(m) => self.settle(
                core,
                m.delivery_tag,
                false,
                rejection_settlement(m.requeue, Settlement::Fail),
                host,
            ),
            Method::BasicQos(m) => self.qos(core, &m, host),
            Method::BasicConsume(m) => self.consume(core, &m, host),
            Method::BasicCancel(m) => self.cancel(core, &m, host),
            Method::BasicGet(m) => self.get(core, &m, host),
            Method::BasicRecover(m) => {
                self.recover(core, m.requeue, Some(Method::BasicRecoverOk), host)
            }
            Method::BasicRecoverAsync(m) => self.recover(core, m.requeue, None, host),
            Method::ExchangeDeclare(m) => self.exchange_declare(core, &m, host),
            Method::ExchangeDelete(m) => self.exchange_delete(core, &m, host),
            Method::ExchangeBind(m) => self.exchange_bind(core, &m, host),
            Method::ExchangeUnbind(m) => self.exchange_unbind(core, &m, host),
            Method::QueueDeclare(m) => self.queue_declare(core, &m, host),
            Method::QueueBind(m) => self.queue_bind(core, &m, host),
            Method::QueueUnbind(m) => self.queue_unbind(core, &m, host),
            Method::QueuePurge(m) => self.queue_purge(core, &m, host),
            Method::QueueDelete(m) => self.queue_delete(core, &m, host),
            Method::ConfirmSelect(_) if self.transaction.is_some() => {
                Err(Refusal::precondition_failed("cannot switch from tx to confirm mode").into())
            }
            Method::ConfirmSelect(m) => {
                self.confirms
                    .get_or_insert_with(|| Confirms::new(core.last_sequence));
                self.write_reply(core, m.no_wait, Method::ConfirmSelectOk)
            }
            Method::ChannelFlow(m) if m.active => self.write_reply(
                core,
                false,
                Method::ChannelFlowOk(ChannelFlowOk { active: true }),
            ),
            Method::ChannelFlow(_) => Err(Refusal::new(NOT_IMPLEMENTED, "active=false").into()),
            Method::ChannelFlowOk(_) | Method::BasicCancelOk(_) => Ok(FrameOutcome::Done),
            Method::AccessRequest(_) => self.write_reply(
                core,
                false,
                Method::AccessRequestOk(warren_amqp091::AccessRequestOk { ticket: 1 }),
            ),
            Method::ChannelOpen => {
                Err(Refusal::new(CHANNEL_ERROR, "second 'channel.open' seen").into())
            }
            Method::ChannelClose(_) => {
                self.flush_confirms(core);
                self.release_all(core, host, CloseMethod::CloseOk);
                Ok(FrameOutcome::Done)
            }
            Method::TxSelect => self.tx_select(core),
            Method::TxCommit => self.tx_commit(core, host),
            Method::TxRollback => self.tx_rollback(core, host),
            Method::ConnectionStart(_)
            | Method::ConnectionStartOk(_)
            | Method::ConnectionSecure(_)
            | Method::ConnectionSecureOk(_)
            | Method::ConnectionTune(_)
            | Method::ConnectionTuneOk(_)
            | Method::ConnectionOpen(_)
            | Method::ConnectionClose(_)
            | Method::ConnectionBlocked(_)
            | Method::ConnectionUpdateSecret(_)
            | Method::AccessRequestOk(_)
            | Method::QueueDeclareOk(_)
            | Method::QueuePurgeOk(_)
            | Method::QueueDeleteOk(_)
            | Method::BasicConsumeOk(_)
            | Method::BasicReturn(_)
            | Method::BasicDeliver(_)
            | Method::BasicGetOk(_)
            | Method::ConnectionOpenOk
            | Method::ConnectionCloseOk
            | Method::ConnectionUnblocked
            | Method::ConnectionUpdateSecretOk
            | Method::ChannelOpenOk
            | Method::ChannelCloseOk
            | Method::ExchangeDeclareOk
            | Method::ExchangeDeleteOk
            | Method::ExchangeBindOk
            | Method::ExchangeUnbindOk
            | Method::QueueBindOk
            | Method::QueueUnbindOk
            | Method::BasicQosOk
            | Method::BasicGetEmpty
            | Method::BasicRecoverOk
            | Method::ConfirmSelectOk
            | Method::TxSelectOk
            | Method::TxCommitOk
            | Method::TxRollbackOk => Err(Refusal::new(
                warren_amqp091::COMMAND_INVALID,
                format!(
                    "method '{}' cannot be sent by a client on this channel",
                    method.name()
                ),
            )
            .into()),
        }
    }

    /// Applies `update` to the message counts of both the channel and the session.
    #[inline]
    pub(crate) fn count(&mut self, core: &mut SessionCore, update: impl Fn(&mut MessageCounts)) {
        update(&mut self.counts.now);
        update(&mut core.counts);
    }

    /// Writes a reply method unless the client set `no_wait`.
    pub(crate) fn write_reply(
        &self,
        core: &mut SessionCore,
        no_wait: bool,
        method: Method<'_>,
    ) -> Result<FrameOutcome, ProtocolError> {
        if !no_wait {
            method.write(self.number, &mut core.out);
        }
        Ok(FrameOutcome::Done)
    }

    /// Writes the confirms that are due. Also called before a close, because the messages that they
    /// cover were accepted.
    pub(crate) fn flush_confirms(&mut self, core: &mut SessionCore) {
        if let Some(confirms) = &mut self.confirms {
            let confirmed = confirms.flush(self.number, &mut core.out);
            self.count(core, |counts| counts.confirm += confirmed);
        }
    }

    /// Requeues the channel's unacked messages, removes its consumers and enters state `Closing`.
    ///
    /// The close method is sent only after the queues have processed the release, so the client's
    /// next operation, on any connection, sees the requeued messages.
    fn release_all(
        &mut self,
        core: &mut SessionCore,
        host: &mut impl Host,
        close_method: CloseMethod,
    ) {
        let number = self.number;
        core.pending_requests -= self.pending.len();
        self.pending.clear();
        if let Some(confirms) = self.confirms.take() {
            core.last_sequence = core.last_sequence.max(confirms.next() - 1);
        }
        if self.transaction.is_some() {
            host.roll_back(number);
        }
        let mut had_consumers = false;
        core.consumers.retain(|&consumer, entry| {
            let ours = entry.channel == number;
            if ours {
                host.release(consumer);
            }
            had_consumers |= ours;
            !ours
        });
        *self = Self {
            state: ChannelState::Closing,
            backlog: std::mem::take(&mut self.backlog),
            counts: self.counts,
            ..Self::new(number)
        };
        if had_consumers {
            let id = core.next_request();
            self.pending_close = Some((id, close_method));
            host.request(number, id, HostRequest::Fence);
        } else {
            self.write_close_method(core, close_method);
        }
    }

    fn write_close_method(&self, core: &mut SessionCore, close_method: CloseMethod) {
        match close_method {
            CloseMethod::CloseOk => {
                Method::ChannelCloseOk.write(self.number, &mut core.out);
                core.channel_closed = true;
            }
            CloseMethod::Close {
                code,
                text,
                method,
                crossed,
            } => {
                let close = ChannelClose {
                    reply_code: code,
                    reply_text: ShortStr::truncated(&text),
                    class_id: method.0,
                    method_id: method.1,
                };
                Method::ChannelClose(close).write(self.number, &mut core.out);
                if crossed {
                    Method::ChannelCloseOk.write(self.number, &mut core.out);
                }
            }
        }
    }

    /// Sends the pending close method if `id` is the fence that the channel is waiting for.
    pub(crate) fn handle_fence_reply(&mut self, core: &mut SessionCore, id: u64) {
        if let Some((_, close_method)) = self.pending_close.take_if(|(fence, _)| *fence == id) {
            self.write_close_method(core, close_method);
        }
    }

    /// Closes the channel from the server's side with an error.
    pub(crate) fn fail(
        &mut self,
        core: &mut SessionCore,
        code: u16,
        text: &str,
        method: (u16, u16),
        host: &mut impl Host,
    ) {
        host.channel_failed(self.number, code, text);
        self.flush_confirms(core);
        self.release_all(
            core,
            host,
            CloseMethod::Close {
                code,
                text: text.to_owned(),
                method,
                crossed: false,
            },
        );
    }

    /// Handles a frame in state `Closing`.
    pub(crate) fn handle_frame_while_closing(
        &mut self,
        core: &mut SessionCore,
        frame: &RawFrame<'_>,
    ) {
        if frame.kind != FrameKind::Method {
            return;
        }
        match (method_id(frame.payload), &mut self.pending_close) {
            (Some((20, 40)), None) => Method::ChannelCloseOk.write(self.number, &mut core.out),
            (Some((20, 40)), Some((_, CloseMethod::Close { crossed, .. }))) => *crossed = true,
            (Some((20, 41)), None) => core.channel_closed = true,
            // Either the client's close is about to get its close-ok, or the server has not yet
            // sent a close that this close-ok could acknowledge.
            (Some((20, 40)), Some((_, CloseMethod::CloseOk))) | (Some((20, 41)), Some(_)) => {}
            (Some(_) | None, _) => {}
        }
    }
}

/// Returns the settlement for a nack or reject: `on_requeue` if `requeue` is set, otherwise a
/// discard. As in RabbitMQ 4.3, basic.reject counts as a failed delivery and basic.nack does not.
fn rejection_settlement(requeue: bool, on_requeue: Settlement) -> Settlement {
    if requeue {
        on_requeue
    } else {
        Settlement::Discard
    }
}

pub(crate) fn unexpected(text: &str) -> ProtocolError {
    Refusal::new(UNEXPECTED_FRAME, text).into()
}
