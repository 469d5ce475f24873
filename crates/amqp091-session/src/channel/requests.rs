//! A channel's pending requests to the host, and the AMQP replies that they produce.
//!
//! Method handlers start a request with `Channel::send_request`, and `Session::reply` passes its
//! result to `Channel::handle_reply`. Replies are written in request order, regardless of the order
//! of completion. A result can trigger a follow-up request, which keeps the original request's
//! position. Bindings, and declarations of different queues, can be pipelined; all other methods
//! wait until no request is pending.

use super::basic::short;
use super::topology::OkMethod;
use super::{Channel, ChannelState};
use crate::connection::SessionCore;
use crate::{FrameOutcome, ProtocolError};
use warren_amqp091::{BasicCancelOk, BasicConsumeOk, Method};
use warren_model::{Command, Refusal};
use warren_session_host::{
    BufferedBytes, Host, HostReply, HostRequest, PendingAction, Progress, shrink_if_sparse,
};

/// Number of pending requests per connection at which pipelining stops.
const PIPELINE_MAX: usize = 2048;
/// Maximum size in bytes of a pipelined request's arguments.
const PIPELINED_ARGUMENTS_MAX: usize = 4096;
/// The bytes of arguments at which a pipeline of equal requests stops. This limits their memory, and
/// the data that a channel adds to a disk before its alarm takes effect.
const PIPELINE_BYTES_MAX: usize = 256 << 10;

/// The action to take when a request completes.
#[derive(Debug)]
pub(crate) enum Continuation {
    /// Continue a method of the `exchange` or `queue` class.
    Action(PendingAction, OkMethod),
    /// Handle the frames in the backlog, the first of which needed an authorization.
    Authorized,
    Consumer(u32),
    Cancelled(Vec<u8>, u32),
    /// Write basic.cancel for a consumer whose user has lost read permission.
    Revoked(u32),
    /// Write tx.commit-ok. Until then, the publishes count towards the session's memory.
    Committed {
        _unfinished: BufferedBytes,
    },
    Get(u32, bool),
}

impl Continuation {
    /// Returns the class and method id to report if the request fails.
    fn method_id(&self) -> (u16, u16) {
        match self {
            Self::Action(_, ok) => ok.request_id(),
            Self::Authorized | Self::Revoked(_) => (0, 0),
            Self::Consumer(_) => (60, 20),
            Self::Cancelled(..) => (60, 30),
            Self::Get(..) => (60, 70),
            Self::Committed { .. } => (90, 20),
        }
    }

    /// Returns the consumers whose basic.cancel must follow this request's reply, if it deletes a
    /// queue.
    pub(crate) fn deferred_cancels(&mut self) -> Option<&mut Vec<u32>> {
        let Self::Action(_, OkMethod::QueueDelete(lost)) = self else {
            return None;
        };
        Some(lost)
    }
}

/// Determines which requests can be pipelined. `Binding` and `Queue` requests may follow pending
/// requests of their own class, because they cannot affect each other's outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PipelineClass {
    /// queue.bind, queue.unbind, exchange.bind and exchange.unbind.
    Binding,
    /// queue.declare with distinct names.
    Queue,
    /// Any other request. It is never pipelined.
    Serial,
}

impl PipelineClass {
    fn of(request: &HostRequest) -> Self {
        if let HostRequest::Propose(Command::Bind(_) | Command::Unbind(_)) = request {
            Self::Binding
        } else if let HostRequest::Propose(Command::DeclareQueue(_)) = request {
            Self::Queue
        } else {
            Self::Serial
        }
    }
}

#[derive(Debug)]
pub(crate) struct PendingRequest {
    pub(crate) id: u64,
    pub(crate) class: PipelineClass,
    pub(crate) no_wait: bool,
    pub(crate) continuation: Continuation,
    pub(crate) reply: Option<HostReply>,
}

impl Channel {
    /// Returns whether `method` may be handled while earlier requests are pending. Its handler must
    /// still check for conflicts with them.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no other method is pipelined"
    )]
    pub(crate) fn can_pipeline(&self, core: &SessionCore, method: &Method<'_>) -> bool {
        let (class, arguments) = match method {
            Method::QueueBind(m) => (PipelineClass::Binding, &m.arguments),
            Method::QueueUnbind(m) => (PipelineClass::Binding, &m.arguments),
            Method::ExchangeBind(m) => (PipelineClass::Binding, &m.arguments),
            Method::ExchangeUnbind(m) => (PipelineClass::Binding, &m.arguments),
            Method::QueueDeclare(m) if !m.passive && !m.queue.as_bytes().is_empty() => {
                (PipelineClass::Queue, &m.arguments)
            }
            _ => return false,
        };
        let (count, bytes) = (core.pending_requests, arguments.as_bytes().len());
        let fits = count < PIPELINE_MAX
            && bytes <= PIPELINED_ARGUMENTS_MAX
            && count * bytes < PIPELINE_BYTES_MAX;
        // All pending requests belong to one class, so checking the first is enough.
        fits && self.pending.front().is_some_and(|p| p.class == class)
    }

    /// Sends a request to the host and records how to complete it.
    pub(crate) fn send_request(
        &mut self,
        core: &mut SessionCore,
        no_wait: bool,
        continuation: Continuation,
        request: HostRequest,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let id = core.next_request();
        self.pending.push_back(PendingRequest {
            id,
            class: PipelineClass::of(&request),
            no_wait,
            continuation,
            reply: None,
        });
        core.pending_requests += 1;
        host.request(self.number, id, request);
        Ok(FrameOutcome::Done)
    }

    /// Records the reply to request `id` and completes all finished requests at the front of
    /// `pending`. An error includes the id of the method that failed.
    pub(crate) fn handle_reply(
        &mut self,
        core: &mut SessionCore,
        id: u64,
        reply: HostReply,
        host: &mut impl Host,
    ) -> Result<(), (ProtocolError, (u16, u16))> {
        if self.state == ChannelState::Closing {
            self.handle_fence_reply(core, id);
            return Ok(());
        }
        let Some(entry) = self.pending.iter_mut().find(|p| p.id == id) else {
            return Ok(());
        };
        entry.reply = Some(reply);
        while self.pending.front().is_some_and(|p| p.reply.is_some()) {
            let Some(PendingRequest {
                no_wait,
                continuation,
                reply: Some(reply),
                ..
            }) = self.pending.pop_front()
            else {
                break;
            };
            core.pending_requests -= 1;
            shrink_if_sparse(&mut self.pending);
            let method = continuation.method_id();
            if let Some(request) = self
                .complete_request(core, continuation, no_wait, reply, host)
                .map_err(|fault| (fault, method))?
            {
                let (continuation, request) = *request;
                let id = core.next_request();
                core.pending_requests += 1;
                // Only queue declarations are pipelined and have follow-up requests.
                let class = if self.pending.is_empty() {
                    PipelineClass::of(&request)
                } else {
                    PipelineClass::Queue
                };
                self.pending.push_front(PendingRequest {
                    id,
                    class,
                    no_wait,
                    continuation,
                    reply: None,
                });
                host.request(self.number, id, request);
            }
        }
        Ok(())
    }

    /// Completes one request. Either writes its AMQP reply or returns a follow-up request.
    fn complete_request(
        &mut self,
        core: &mut SessionCore,
        continuation: Continuation,
        no_wait: bool,
        reply: HostReply,
        host: &mut impl Host,
    ) -> Result<Option<Box<(Continuation, HostRequest)>>, ProtocolError> {
        if warren_model::mutant!(FailedCommitSettles)
            && let Continuation::Committed { .. } = continuation
        {
            self.settle_committed(core, host);
        }
        match (continuation, reply) {
            (Continuation::Action(pending, ok), reply) => match pending.resume(reply, host)? {
                Progress::Done(completion) => self.write_ok(core, ok, completion, no_wait, host)?,
                Progress::Waiting(pending, request) => {
                    return Ok(Some(Box::new((Continuation::Action(pending, ok), request))));
                }
            },
            (continuation, HostReply::Refused(refusal)) => {
                if let Continuation::Consumer(number) = continuation {
                    core.consumers.remove(&number);
                    self.tags.retain(|_, n| *n != number);
                }
                return Err(refusal.into());
            }
            (Continuation::Authorized, HostReply::Done) => FrameOutcome::Done,
            (Continuation::Consumer(number), HostReply::Done) => {
                let Some(entry) = core.consumers.get_mut(&number) else {
                    return Ok(None);
                };
                entry.consume_ok_sent = true;
                host.consumer_started(&entry.status(number));
                let (tag, lost) = (entry.tag.clone(), entry.queue_lost);
                let flow = self.write_reply(
                    core,
                    no_wait,
                    Method::BasicConsumeOk(BasicConsumeOk {
                        consumer_tag: short(&tag),
                    }),
                )?;
                if lost {
                    self.cancel_by_server(core, number, host);
                }
                flow
            }
            (Continuation::Cancelled(tag, number), HostReply::Done) => {
                core.deactivate_consumer(number, &mut self.global_prefetch, host);
                self.write_reply(
                    core,
                    no_wait,
                    Method::BasicCancelOk(BasicCancelOk {
                        consumer_tag: short(&tag),
                    }),
                )?
            }
            (Continuation::Revoked(number), HostReply::Done) => {
                self.cancel_by_server(core, number, host);
                FrameOutcome::Done
            }
            (Continuation::Committed { .. }, HostReply::Done) => {
                self.settle_committed(core, host);
                self.write_reply(core, false, Method::TxCommitOk)?
            }
            (Continuation::Get(..), HostReply::Empty) => {
                self.count(core, |counts| counts.get_empty += 1);
                self.write_reply(core, false, Method::BasicGetEmpty)?
            }
            // `Session::deliver_get` has already written get-ok.
            (Continuation::Get(..), HostReply::Done) => FrameOutcome::Done,
            (continuation, reply) => {
                return Err(Refusal::internal_error(format!(
                    "host reply {reply:?} does not match pending request {continuation:?}"
                ))
                .into());
            }
        };
        Ok(None)
    }
}

/// Saturates a count to the 32 bits that AMQP provides for it.
pub(crate) fn clamp(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
