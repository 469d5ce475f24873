//! Ends the links of deleted queues.
//!
//! While the connection's own `DELETE` request runs, their `detach` frames wait for its response, as
//! in RabbitMQ. A blocking client would otherwise report the `detach` as the failure of that request.

use super::Connection;
use crate::error::ProtocolError;
use crate::link::LinkId;
use warren_amqp10::condition;
use warren_model::QueueId;
use warren_session_host::{CancelCause, Host};

/// The most reports that wait. It limits the effect of an endless series of requests.
const DEFERRED_MAX: usize = 256;

/// The host's report that links have lost their queue.
#[derive(Clone, Copy, Debug)]
pub(super) enum OrphanedLinks {
    Senders(QueueId),
    Consumer(u32),
}

impl Connection {
    pub(super) fn handle_orphans(&mut self, links: OrphanedLinks, host: &mut impl Host) {
        self.orphans.push(links);
        self.end_orphans(host);
    }

    #[cold]
    pub(super) fn end_orphans(&mut self, host: &mut impl Host) {
        if self.core.running_deletions.get() > 0 && self.orphans.len() <= DEFERRED_MAX {
            return;
        }
        for links in std::mem::take(&mut self.orphans) {
            match links {
                OrphanedLinks::Senders(queue) => self.end_senders(queue, host),
                OrphanedLinks::Consumer(consumer) => {
                    self.end_consumer(consumer, CancelCause::QueueDeleted, host)
                }
            }
        }
    }

    fn end_senders(&mut self, queue: QueueId, host: &mut impl Host) {
        let later = self.core.watchers.range((queue, LinkId::default())..);
        let watchers: Vec<_> = later.take_while(|(id, _)| *id == queue).copied().collect();
        for (_, id) in watchers {
            self.with_link(id, host, |link, _| {
                if let Some(incoming) = link.incoming() {
                    incoming.is_queue_deleted = true;
                }
                Ok(())
            });
        }
    }

    pub(super) fn end_consumer(&mut self, consumer: u32, cause: CancelCause, host: &mut impl Host) {
        let (condition, state) = match cause {
            CancelCause::QueueDeleted => (condition::RESOURCE_DELETED, "was deleted"),
            CancelCause::QueueUnavailable => (condition::ILLEGAL_STATE, "is unavailable"),
            CancelCause::Refused => (condition::RESOURCE_LOCKED, "has an exclusive consumer"),
        };
        self.with_consumer(consumer, host, |link, _| {
            let text = format!("queue '{}' {state}", link.queue);
            Err(ProtocolError::link(condition, text))
        });
    }
}
