//! Chooses the operator's next step. `migrate finish` proceeds only if there is no step.

use super::first_and_more;
use super::links::LinkKind;
use super::progress::{Orphan, QueueProgress};
use super::topology::{Object, QueueKind};
use crate::output::count;

/// Something outside the queues that prevents the end of a migration.
pub(super) struct Obstacle {
    /// The name with which `--skip` selects it.
    pub(super) name: String,
    step: String,
    /// Whether it comes before the publishers move.
    is_early: bool,
}

impl Obstacle {
    pub(super) fn stopped_node(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            step: format!(
                "start RabbitMQ's node '{name}', whose queues cannot be counted, or name it with --skip"
            ),
            is_early: true,
        }
    }

    pub(super) fn missing_binding(destination: Object<'_>) -> Self {
        Self {
            name: destination.name.to_owned(),
            step: format!(
                "run `warrenctl migrate start` to copy a binding of {destination}, or name it with --skip"
            ),
            is_early: true,
        }
    }

    pub(super) fn delayed_messages(exchange: Object<'_>) -> Self {
        Self {
            name: exchange.name.to_owned(),
            step: format!("wait for the delayed messages of {exchange}"),
            is_early: false,
        }
    }
}

/// Everything that a migration must account for.
#[derive(Default)]
pub(super) struct Remainder<'a> {
    pub(super) queues: Vec<&'a QueueProgress>,
    pub(super) orphans: Vec<&'a Orphan>,
    pub(super) obstacles: Vec<&'a Obstacle>,
    /// The source's connections, apart from links.
    pub(super) clients: usize,
}

/// Whether the source may have messages that this cluster lacks.
fn has_messages(queue: &QueueProgress) -> bool {
    let status = &queue.status;
    let is_copied_stream = queue.kind == QueueKind::Stream
        && (status.state.as_deref(), status.pending) == (Some("running"), 0)
        && queue
            .remaining
            .zip(queue.messages)
            .is_some_and(|(source, copy)| copy >= source);
    queue.remaining != Some(0) && !is_copied_stream
}

/// Whether the source or the link may have such messages. A source can drop those that the link
/// holds, for example at its delivery limit.
fn is_unfinished(queue: &QueueProgress) -> bool {
    has_messages(queue) || queue.status.pending > 0
}

fn is_undrained(queue: &QueueProgress, kind: QueueKind) -> bool {
    queue.kind == kind && has_messages(queue) && queue.link != Some(LinkKind::Shovel)
}

impl Remainder<'_> {
    pub(super) fn next_step(&self) -> Option<String> {
        self.step_for_links()
            .or_else(|| self.step_for_clients())
            .or_else(|| self.step_for_leftovers())
    }

    fn step_for_links(&self) -> Option<String> {
        // Even an empty queue matters, because its publishers need its bindings after they move.
        if let Some(named) = self.find(|q| q.kind != QueueKind::Temporary && !q.is_copied) {
            return Some(format!(
                "run `warrenctl migrate start` to copy and link {named}"
            ));
        }
        let is_in_use = |q: &QueueProgress| is_unfinished(q) || q.old_consumers > 0;
        let is_failed = |q: &QueueProgress| q.status.error.is_some() && is_in_use(q);
        if let Some(first) = self.queues.iter().find(|queue| is_failed(queue)) {
            let (named, error) = (self.find(is_failed)?, first.status.error.as_deref()?);
            let restart = match (first.status.is_halted, first.link) {
                (false, _) | (true, None) => "",
                (true, Some(LinkKind::Shovel)) => {
                    "; it has halted, so remove the cause and then restart its shovel"
                }
                (true, Some(LinkKind::Federation)) => {
                    "; it has halted, so remove the cause and then restart its federation link"
                }
            };
            return Some(format!("repair the link of {named}: {error}{restart}"));
        }
        let named = self.find(|q| q.status.state.as_deref() == Some("paused") && is_in_use(q))?;
        Some(format!("resume the link of {named}"))
    }

    fn step_for_clients(&self) -> Option<String> {
        if let Some(named) = self.find(|q| q.old_consumers > 0) {
            return Some(format!("move the consumers of {named} to Warren"));
        }
        if let Some(obstacle) = self.obstacles.iter().find(|obstacle| obstacle.is_early) {
            return Some(obstacle.step.clone());
        }
        // `drain` skips a stalled link, whose remedy is a later step.
        let can_drain = |q: &QueueProgress| {
            is_undrained(q, QueueKind::Linkable) && !q.status.holds_stalled_messages()
        };
        if let Some(named) = self.find(can_drain) {
            return Some(format!(
                "run `warrenctl migrate drain` to move the messages of {named}"
            ));
        }
        let connections = count(self.clients, "connection");
        (self.clients > 0).then(|| {
            format!("move the publishers to Warren; RabbitMQ still has {connections} from clients")
        })
    }

    fn step_for_leftovers(&self) -> Option<String> {
        if let Some(named) = self.find(|q| q.kind == QueueKind::Temporary && has_messages(q)) {
            return Some(format!(
                "consume or purge the messages of {named}; a temporary queue cannot be linked"
            ));
        }
        if let Some(named) =
            self.find(|q| q.remaining.is_some() && is_undrained(q, QueueKind::Stream))
        {
            return Some(format!(
                "copy {named} by naming it to `warrenctl migrate drain` with --queue, or leave its messages behind with --skip"
            ));
        }
        if let Some(named) = self.find(|q| q.status.blocked_status == "flow" && is_unfinished(q)) {
            return Some(format!(
                "consume from {named} on Warren, or raise its length limit; it is full"
            ));
        }
        if let Some(named) = self.find(|q| q.status.blocked_status == "blocked" && is_unfinished(q))
        {
            return Some(format!(
                "end Warren's resource alarm, which blocks the link of {named}"
            ));
        }
        if let Some(named) = self.find(is_unfinished) {
            return Some(format!("wait for the remaining messages of {named}"));
        }
        if let Some(obstacle) = self.obstacles.first() {
            return Some(obstacle.step.clone());
        }
        let filled = self
            .orphans
            .iter()
            .filter(|orphan| orphan.messages != Some(0));
        let named = first_and_more(filled.map(|orphan| orphan.object()))?;
        Some(format!(
            "consume or delete {named} on Warren, or keep it with --skip; it has messages but no consumers, and RabbitMQ no longer has it"
        ))
    }

    /// Names the queues that match.
    fn find(&self, is_match: impl Fn(&QueueProgress) -> bool) -> Option<String> {
        let matching = self.queues.iter().filter(|queue| is_match(queue));
        first_and_more(matching.map(|queue| queue.object()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the step for a drained, empty queue after `change`.
    fn step(clients: usize, change: impl FnOnce(&mut QueueProgress)) -> String {
        let mut queue = QueueProgress {
            remaining: Some(0),
            is_copied: true,
            link: Some(LinkKind::Shovel),
            ..QueueProgress::default()
        };
        queue.status.state = Some("running".into());
        change(&mut queue);
        let remainder = Remainder {
            queues: vec![&queue],
            clients,
            ..Remainder::default()
        };
        remainder.next_step().unwrap_or_default()
    }

    #[test]
    fn migration_is_complete_only_if_source_is_known_to_be_empty_and_unused() {
        assert_eq!(step(0, |_| {}), "");
        assert!(step(0, |q| q.remaining = None).starts_with("wait"));
        assert!(step(1, |_| {}).starts_with("move the publishers"));
        assert!(step(0, |q| q.is_copied = false).contains("migrate start"));
        assert!(
            step(0, |q| (q.remaining, q.kind) =
                (Some(1), QueueKind::Temporary))
            .starts_with("consume or purge")
        );
        assert!(
            step(0, |q| (q.remaining, q.status.blocked_status) =
                (Some(1), "flow".into()))
            .ends_with("it is full")
        );
    }

    #[test]
    fn messages_that_only_the_link_holds_prevent_completion() {
        for link in [LinkKind::Federation, LinkKind::Shovel] {
            let next = step(0, |q| (q.link, q.status.pending) = (Some(link), 1));
            assert!(next.starts_with("wait"), "{next}");
        }
    }

    #[test]
    fn stalled_federation_link_is_not_replaced() {
        let next = step(0, |q| {
            (q.link, q.remaining) = (Some(LinkKind::Federation), Some(1));
            q.status.pending = 1;
            assert_eq!(q.reason_not_to_drain(), None);
            q.status.blocked_status = "flow".into();
            assert!(q.reason_not_to_drain().is_some());
        });
        assert!(next.ends_with("it is full"), "{next}");
    }

    #[test]
    fn halted_link_must_be_restarted() {
        let next = step(0, |q| {
            (q.remaining, q.status.is_halted) = (Some(1), true);
            q.status.error = Some("too large".into());
        });
        assert!(next.ends_with("restart its shovel"), "{next}");
    }

    #[test]
    fn stream_with_messages_must_be_copied_whole() {
        let stream = |link, messages, pending| {
            step(0, |q| {
                (q.kind, q.remaining, q.messages) = (QueueKind::Stream, Some(5), Some(messages));
                (q.link, q.status.pending) = (link, pending);
                q.status.state = link.map(|_| "running".into());
            })
        };
        assert!(stream(None, 9, 0).starts_with("copy stream"));
        assert!(stream(Some(LinkKind::Shovel), 4, 0).starts_with("wait"));
        assert!(stream(Some(LinkKind::Shovel), 5, 1).starts_with("wait"));
        assert_eq!(stream(Some(LinkKind::Shovel), 5, 0), "");
    }
}
