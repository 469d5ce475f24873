//! Requests of a channel that wait for an answer, and the answers.
//!
//! Answers are written in the order of the requests, whatever the order in which they come.

use crate::basic::short;
use crate::channel::{Channel, ChannelState};
use crate::connection::SessionCore;
use crate::publish::BufferedBytes;
use crate::{DeclareCheck, FrameOutcome, Host, HostReply, HostRequest, ProtocolError};
use warren_model::command::DeclareQueue;
use warren_model::{Command, CommandOutcome, QueueRef, Refusal};
use warren_protocol::{
    BasicCancelOk, BasicConsumeOk, Method, QueueDeclareOk, QueueDeleteOk, QueuePurgeOk, ShortStr,
};

/// Beyond so many requests of a connection under way, none follows another before it is answered.
const PIPELINE_MAX: usize = 2048;
/// Nor does one with more bytes of arguments: together with the above it bounds what requests under way may take.
const PIPELINED_ARGUMENTS_MAX: usize = 4096;

/// The answer that the client is waiting for.
#[derive(Debug)]
pub(crate) enum Continuation {
    /// This reply, if the command is done.
    WriteMethod(Method<'static>),
    /// queue.declare-ok.
    DeclareQueue(Box<DeclareQueue>),
    /// queue.declare-ok of a queue that exists.
    Counts(String),
    /// The same for a declare that is made after all if the queue expires just then.
    Redeclared(Box<DeclareQueue>),
    /// The same, once all nodes know the queue.
    Barrier(String, QueueRef),
    /// A declare that is checked again when it is known whether its queue's owner lives.
    Locked(Box<DeclareQueue>),
    /// queue.delete-ok. These consumers have lost their queue meanwhile, and are told after it.
    Deleted(Vec<u32>),
    Purged,
    Consumer(u32),
    Cancelled(Vec<u8>, u32),
    /// The server's cancel of a consumer that may no longer read.
    Revoked(u32),
    /// tx.commit-ok. The publishes count as the session's memory until then.
    Committed {
        _unfinished: BufferedBytes,
    },
    Get(u32, bool),
}

/// Requests of one class may follow each other before the first is answered: they cannot change each other's outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PipelineClass {
    /// queue.bind, unbind, exchange.bind, unbind.
    Binding,
    /// queue.declare of different names.
    Queue,
    /// All else waits its turn.
    Serial,
}

#[derive(Debug)]
pub(crate) struct PendingRequest {
    pub(crate) id: u64,
    pub(crate) class: PipelineClass,
    /// To name in a close.
    pub(crate) method: (u16, u16),
    pub(crate) no_wait: bool,
    pub(crate) continuation: Continuation,
    pub(crate) reply: Option<HostReply>,
}

fn redeclare(command: Box<DeclareQueue>) -> Box<(Continuation, HostRequest)> {
    let request = HostRequest::Propose(Command::DeclareQueue((*command).clone()));
    Box::new((Continuation::DeclareQueue(command), request))
}

impl Channel {
    /// Whether a method may be looked at although earlier requests are unanswered. Its handler still checks that it does not collide with them.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "whatever else there is waits its turn"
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
        let fits = core.pending_requests < PIPELINE_MAX
            && arguments.as_bytes().len() <= PIPELINED_ARGUMENTS_MAX;
        // All that is pending is of one class.
        fits && self.pending.front().is_some_and(|p| p.class == class)
    }

    /// Sends a request off and remembers what is to be answered.
    #[expect(
        clippy::too_many_arguments,
        reason = "the parts of one request, named at each of its callers"
    )]
    pub(crate) fn send_request(
        &mut self,
        core: &mut SessionCore,
        class: PipelineClass,
        method: (u16, u16),
        no_wait: bool,
        continuation: Continuation,
        request: HostRequest,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let id = core.next_request();
        self.pending.push_back(PendingRequest {
            id,
            class,
            method,
            no_wait,
            continuation,
            reply: None,
        });
        core.pending_requests += 1;
        host.request(self.number, id, request);
        Ok(FrameOutcome::Done)
    }

    /// An answer has come: writes it, and those that waited for it. A fault names its method.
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
                method,
                no_wait,
                continuation,
                reply: Some(reply),
                ..
            }) = self.pending.pop_front()
            else {
                break;
            };
            core.pending_requests -= 1;
            if let Some(request) = self
                .complete_request(core, continuation, no_wait, reply, host)
                .map_err(|fault| (fault, method))?
            {
                let (continuation, request) = *request;
                let id = core.next_request();
                core.pending_requests += 1;
                let class = if self.pending.is_empty() {
                    PipelineClass::Serial
                } else {
                    PipelineClass::Queue
                };
                if let (Continuation::DeclareQueue(command), true) =
                    (&continuation, matches!(request, HostRequest::Propose(_)))
                {
                    // The node that was to hold the queue went down meanwhile: choose anew.
                    let location = host.choose_queue_location(command);
                    let command = DeclareQueue {
                        location,
                        ..(**command).clone()
                    };
                    self.pending.push_front(PendingRequest {
                        id,
                        class: PipelineClass::Queue,
                        method,
                        no_wait,
                        continuation: Continuation::DeclareQueue(Box::new(command.clone())),
                        reply: None,
                    });
                    host.request(
                        self.number,
                        id,
                        HostRequest::Propose(Command::DeclareQueue(command)),
                    );
                } else {
                    self.pending.push_front(PendingRequest {
                        id,
                        class,
                        method,
                        no_wait,
                        continuation,
                        reply: None,
                    });
                    host.request(self.number, id, request);
                }
            }
        }
        Ok(())
    }

    /// Writes one answer; or says what must be asked first.
    fn complete_request(
        &mut self,
        core: &mut SessionCore,
        continuation: Continuation,
        no_wait: bool,
        reply: HostReply,
        host: &mut impl Host,
    ) -> Result<Option<Box<(Continuation, HostRequest)>>, ProtocolError> {
        if let Continuation::Committed { .. } = continuation {
            // The rest of a transaction stays done if a queue has refused its part.
            self.settle_committed(core, host);
        }
        let continuation = if let Continuation::Redeclared(command) = continuation {
            if matches!(&reply, HostReply::Refused(why) if *why == Refusal::queue_deleted()) {
                return Ok(Some(redeclare(command)));
            }
            Continuation::Counts(command.name)
        } else {
            continuation
        };
        if let HostReply::Refused(refusal) | HostReply::Outcome(CommandOutcome::Refused(refusal)) =
            reply
        {
            if let Continuation::Consumer(number) = continuation {
                core.consumers.remove(&number);
                self.tags.retain(|_, n| *n != number);
            }
            return Err(refusal.into());
        }
        match (continuation, reply) {
            (
                Continuation::WriteMethod(method),
                HostReply::Outcome(CommandOutcome::Done | CommandOutcome::Queue { .. }),
            ) => self.write_reply(core, no_wait, method)?,
            (Continuation::DeclareQueue(command), HostReply::Outcome(CommandOutcome::Retry)) => {
                return Ok(Some(redeclare(command)));
            }
            (
                Continuation::DeclareQueue(command),
                HostReply::Outcome(CommandOutcome::Queue {
                    created: false,
                    id,
                    location: place,
                }),
            ) => {
                self.last_queue = Some(command.name.clone());
                if no_wait && !host.may_expire(&command.name) {
                    return Ok(None);
                }
                return Ok(Some(Box::new((
                    Continuation::Redeclared(command),
                    HostRequest::Count(QueueRef {
                        id,
                        location: place,
                    }),
                ))));
            }
            (Continuation::Locked(command), HostReply::Done) => {
                if let DeclareCheck::Refused(refusal) = host.check_queue(&command) {
                    return Err(refusal.into());
                }
                return Ok(Some(redeclare(command)));
            }
            (Continuation::Barrier(name, queue), HostReply::Outcome(CommandOutcome::Done)) => {
                let (continuation, request) =
                    (Continuation::Counts(name), HostRequest::Count(queue));
                return Ok(Some(Box::new((continuation, request))));
            }
            (
                Continuation::DeclareQueue(command),
                HostReply::Outcome(CommandOutcome::Queue { .. } | CommandOutcome::Done),
            ) => {
                let ok = QueueDeclareOk {
                    queue: ShortStr::truncated(&command.name),
                    message_count: 0,
                    consumer_count: 0,
                };
                let flow = self.write_reply(core, no_wait, Method::QueueDeclareOk(ok))?;
                self.last_queue = Some(command.name);
                flow
            }
            (
                Continuation::Counts(name),
                HostReply::Counts {
                    messages,
                    consumers,
                },
            ) => {
                let ok = QueueDeclareOk {
                    queue: ShortStr::truncated(&name),
                    message_count: clamp(messages),
                    consumer_count: consumers,
                };
                self.write_reply(core, no_wait, Method::QueueDeclareOk(ok))?
            }
            (Continuation::Deleted(lost), HostReply::MessageCount(n)) => {
                let ok = QueueDeleteOk {
                    message_count: clamp(n),
                };
                let flow = self.write_reply(core, no_wait, Method::QueueDeleteOk(ok))?;
                for consumer in lost {
                    self.cancel_by_server(core, consumer, host);
                }
                flow
            }
            (Continuation::Purged, HostReply::MessageCount(n)) => self.write_reply(
                core,
                no_wait,
                Method::QueuePurgeOk(QueuePurgeOk {
                    message_count: clamp(n),
                }),
            )?,
            (Continuation::Consumer(number), HostReply::Done) => {
                let Some(entry) = core.consumers.get_mut(&number) else {
                    return Ok(None);
                };
                entry.consume_ok_sent = true;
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
                self.write_reply(core, false, Method::TxCommitOk)?
            }
            (Continuation::Get(..), HostReply::Empty) => {
                self.count(core, |counts| counts.get_empty += 1);
                self.write_reply(core, false, Method::BasicGetEmpty)?
            }
            // `Session::deliver_get` has written get-ok.
            (Continuation::Get(..), HostReply::Done) => FrameOutcome::Done,
            (continuation, reply) => {
                return Err(Refusal::new(
                    warren_protocol::INTERNAL_ERROR,
                    format!("answer {reply:?} does not fit request {continuation:?}"),
                )
                .into());
            }
        };
        Ok(None)
    }
}

/// Counts are 32 bits on the wire.
pub(crate) fn clamp(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
