//! Proposes the deletions that leaders ask for, and answers those who wait for them.

use super::{Lane, LaneMessage, Realm};
use crate::access::audit::Who;
use crate::node::COMMAND_DEADLINE;
use crate::sessions::client::changed;
use crate::wire::{Answer, ToSession};
use futures::FutureExt;
use warren_consensus::ProposeError;
use warren_model::{Command, Refusal, SessionId};
use warren_queue::leader::{Deletion, Purpose, WAIT_MAX};

impl Lane {
    pub(super) fn propose_deletion(&mut self, realm: Realm, term: u64, deletion: Deletion) {
        let Deletion {
            queue,
            definition,
            purpose,
            awaited,
        } = deletion;
        let (node, lane) = (self.node.clone(), self.number);
        let command = |session: Option<SessionId>| Command::DeleteQueue {
            vhost: definition.vhost.to_string(),
            name: definition.name.to_string(),
            only: Some(queue),
            session: session.unwrap_or_else(|| node.own_session()),
        };
        let (proposed, asked, fenced) = match purpose {
            Purpose::Unused(with) => (
                node.metadata()
                    .propose(command(None), COMMAND_DEADLINE)
                    .boxed(),
                None,
                with,
            ),
            Purpose::Asked {
                user,
                peer,
                messages,
            } => {
                let who = Who {
                    user,
                    peer,
                    via: "amqp",
                };
                let command = command(awaited.map(|(session, _)| session));
                (
                    node.propose_for(&|| who.clone(), command, WAIT_MAX).boxed(),
                    Some(messages),
                    None,
                )
            }
        };
        // The task's answer must not overtake what the leader has said before.
        self.send_events();
        let task = tokio::spawn(async move {
            let result = proposed.await;
            let may_yet = matches!(
                result,
                Err(ProposeError::NoQuorum { .. } | ProposeError::TimedOut { .. })
            );
            let ended = changed(result);
            if ended.is_err() {
                let try_again = may_yet && asked.is_none();
                // Lanes live as long as the node.
                let _ = node.send_here(
                    lane,
                    LaneMessage::NotDeleted {
                        realm,
                        term,
                        queue,
                        try_again,
                    },
                );
            }
            let answer = answer_of(ended, asked);
            if let Some((session, id)) = awaited {
                node.send_to_session(session, vec![ToSession::Answer { id, answer }]);
            }
        });
        if let Some(session) = fenced {
            self.deletions.retain(|_, tasks| {
                tasks.retain(|task| !task.is_finished());
                !tasks.is_empty()
            });
            self.deletions.entry(session).or_default().push(task);
        }
    }

    /// Answers when the deletions that a session's releases have led to are done.
    pub(super) fn fence(&mut self, session: SessionId, id: u64) {
        let (node, answer) = (self.node.clone(), Answer::Done);
        let Some(tasks) = self.deletions.remove(&session) else {
            return self.out.outbox.answer(session, id, answer);
        };
        tokio::spawn(async move {
            // Each reports its own failure.
            futures::future::join_all(tasks).await;
            node.send_to_session(session, vec![ToSession::Answer { id, answer }]);
        });
    }
}

/// `asked`: a client has asked for the deletion, of a queue with so many messages.
fn answer_of(ended: Result<(), Refusal>, asked: Option<u64>) -> Answer {
    match (ended, asked) {
        (Ok(()), Some(messages)) => Answer::Counted(messages),
        (Err(Refusal { code, text }), Some(_)) => Answer::Refused { code, text },
        (Ok(()), None) => Answer::Done,
        (Err(refusal), None) => {
            tracing::warn!(error = %refusal.text, "an unused queue could not be deleted");
            Answer::Done
        }
    }
}
