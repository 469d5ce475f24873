//! Purges and deletions that are asked again, of another leader or over a new link.
//!
//! Each may act as often as it was asked. So the client gets the answer to the last one: after an
//! earlier answer it would go on, and a purge that waits at a new leader would take what the client
//! publishes next. A question's id tells which one an answer is to.

use crate::wire::{QueueRequestKind, QueueResponse};

/// The place of a repeat's number in a question's id: above the session's own count of requests,
/// and below [`super::INTERNAL_REQUEST`].
const SHIFT: u32 = 47;

/// How often a request was asked again, and what came of the earlier times.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Retries {
    last: u16,
    purged: u64,
}

impl Retries {
    /// The request is asked once more.
    pub(super) fn count(&mut self, kind: &QueueRequestKind) {
        if matches!(
            kind,
            QueueRequestKind::Purge | QueueRequestKind::Delete { .. }
        ) {
            self.last = self.last.wrapping_add(1);
        }
    }

    /// The id of the question that asks this request now.
    pub(super) fn id(self, request: u64) -> u64 {
        request | u64::from(self.last) << SHIFT
    }

    /// The request and the repeat that a question's id stands for.
    pub(super) fn split(id: u64) -> (u64, u16) {
        (id & !(u64::from(u16::MAX) << SHIFT), (id >> SHIFT) as u16)
    }

    /// The answer for the client; none while a later question may still act.
    pub(super) fn handle_response(
        &mut self,
        kind: &QueueRequestKind,
        attempt: u16,
        response: QueueResponse,
    ) -> Option<QueueResponse> {
        let is_last = attempt == self.last;
        if let (QueueRequestKind::Purge, QueueResponse::MessageCount(count)) = (kind, &response) {
            self.purged = self.purged.saturating_add(*count);
            return is_last.then_some(QueueResponse::MessageCount(self.purged));
        }
        // A deletion that is done leaves the later one nothing to do.
        let had_no_effect = matches!(
            response,
            QueueResponse::Refused { .. } | QueueResponse::NotLeader
        );
        (is_last || !had_no_effect).then_some(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The answers that a client gets if its request is asked twice, and answered so.
    fn client_results(kind: &QueueRequestKind, responses: [QueueResponse; 2]) -> [String; 2] {
        let mut retries = Retries::default();
        let first = retries.id(7);
        retries.count(kind);
        let mut ids = [first, retries.id(7)].into_iter();
        responses.map(|response| {
            let (request, attempt) = Retries::split(ids.next().unwrap());
            assert_eq!(request, 7);
            format!("{:?}", retries.handle_response(kind, attempt, response))
        })
    }

    #[test]
    fn retried_purge_returns_total_after_last_attempt() {
        let responses = [
            QueueResponse::MessageCount(5),
            QueueResponse::MessageCount(1),
        ];
        assert_eq!(
            client_results(&QueueRequestKind::Purge, responses),
            ["None", "Some(Counted(6))"]
        );
    }

    #[test]
    fn deletion_is_not_refused_while_retry_is_pending() {
        let delete = QueueRequestKind::Delete {
            if_unused: true,
            if_empty: false,
            user: String::new(),
            peer: String::new(),
        };
        let refused = QueueResponse::Refused {
            code: 406,
            text: String::new(),
        };
        let responses = [refused, QueueResponse::MessageCount(2)];
        assert_eq!(
            client_results(&delete, responses),
            ["None", "Some(Counted(2))"]
        );
    }

    #[test]
    fn internal_request_id_is_unchanged_by_split() {
        let own = super::super::INTERNAL_REQUEST + 3;
        assert_eq!(Retries::split(own), (own, 0));
    }
}
