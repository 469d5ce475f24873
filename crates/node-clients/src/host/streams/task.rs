//! The task of one consumer, which owns its subscription and fetches a batch on demand.

use super::link::BoundsTask;
use tokio::sync::mpsc;
use warren_model::Refusal;
use warren_node_core::cluster::inbox::{InboxMessage, StreamEvent};
use warren_node_core::cluster::wire::ToSession;
use warren_node_core::streams::{ReaderLabel, StreamError, StreamSubscription};
use warren_node_core::tasks;
use warren_session_host::HostReply;

pub(super) enum TaskCommand {
    /// Fetch a batch of about this size.
    Fetch(usize),
    /// Start the next batch at this offset.
    Rewind(u64),
    Delivered {
        next_offset: u64,
        messages: u64,
    },
    /// End the subscription, and then reply to this request of a channel.
    Close(u16, u64),
}

pub(super) struct ConsumerTask {
    pub(super) consumer: u32,
    pub(super) commands: mpsc::UnboundedReceiver<TaskCommand>,
    pub(super) inbox: mpsc::UnboundedSender<InboxMessage>,
    /// Set if the consumer uses link credit.
    pub(super) bounds: Option<BoundsTask>,
}

impl ConsumerTask {
    /// Replies to the request that has started the consumer, and then serves it.
    pub(super) async fn run(
        self,
        request: (u16, u64),
        (subscribed, label): (Result<StreamSubscription, StreamError>, ReaderLabel),
        deleted: impl Future<Output = ()>,
    ) {
        let (consumer, inbox) = (self.consumer, self.inbox);
        // Sending to the inbox fails only after the connection has ended.
        let reply =
            |(channel, id), reply| drop(inbox.send(InboxMessage::Reply { channel, id, reply }));
        match subscribed {
            Ok(mut subscription) => {
                subscription.set_label(label);
                reply(request, HostReply::Done);
                if let Some(bounds) = self.bounds {
                    // A drain must also see the progress through entries that do not match.
                    subscription.return_empty_batches();
                    tasks::spawn(bounds.run(subscription.next_offset()));
                }
                let closed = serve(consumer, subscription, deleted, self.commands, &inbox).await;
                closed.inspect(|request| reply(*request, HostReply::Done));
            }
            Err(error) => {
                reply(request, HostReply::Refused(refusal(&error)));
                drop(inbox.send(InboxMessage::Queue(ToSession::Cancelled { consumer })));
            }
        }
    }
}

/// Follows the commands. Returns the request to reply to, if the client has cancelled it.
async fn serve(
    consumer: u32,
    mut subscription: StreamSubscription,
    deleted: impl Future<Output = ()>,
    mut commands: mpsc::UnboundedReceiver<TaskCommand>,
    inbox: &mpsc::UnboundedSender<InboxMessage>,
) -> Option<(u16, u64)> {
    let (mut deleted, progress) = (std::pin::pin!(deleted), subscription.progress());
    let (mut wanted, mut is_lost) = (None, false);
    loop {
        let offset = subscription.next_offset();
        let fetched = tokio::select! {
            biased;
            command = commands.recv() => {
                match command? {
                    TaskCommand::Fetch(bytes) => wanted = Some(bytes),
                    TaskCommand::Rewind(offset) => subscription.rewind(offset),
                    TaskCommand::Delivered { next_offset, messages } => progress.delivered(next_offset, messages),
                    TaskCommand::Close(channel, id) => {
                        subscription.close().await;
                        return Some((channel, id));
                    }
                }
                continue;
            }
            () = &mut deleted, if !is_lost => Err(StreamError::NotFound),
            batch = subscription.next_with_permit(wanted.unwrap_or(0)), if wanted.is_some() && !is_lost => batch,
        };
        (wanted, is_lost) = (None, fetched.is_err());
        // After a failure the task stays, because the client may be cancelling the consumer too.
        let message = match fetched {
            Ok((batch, permit)) => InboxMessage::Stream(Box::new(StreamEvent::Batch {
                consumer,
                offset,
                batch,
                permit,
            })),
            Err(_) => InboxMessage::Queue(ToSession::Cancelled { consumer }),
        };
        inbox.send(message).ok()?;
    }
}

fn refusal(error: &StreamError) -> Refusal {
    match error {
        StreamError::NotFound => Refusal::queue_deleted(),
        StreamError::Unavailable | StreamError::Closed => Refusal::not_found(error.to_string()),
        StreamError::Refused(text) => Refusal::precondition_failed(text),
    }
}
