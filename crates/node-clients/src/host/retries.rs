//! Tracks retries of purges and deletions, which are resent after a leader change or a reconnect.
//!
//! Every attempt may take effect, so the client gets its response only after the last one. With an
//! earlier response the client would continue, and a purge still waiting at a new leader would
//! remove its next publishes. The attempt number is encoded in the request id.

use warren_node_core::cluster::wire::{QueueRequestKind, QueueResponse};

/// Bit position of the attempt number in a request id: above the session's request counter and
/// below [`super::INTERNAL_REQUEST`].
const SHIFT: u32 = 47;

/// A request's latest attempt number, and the messages purged by its attempts so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Retries {
    last: u16,
    purged: u64,
}

impl Retries {
    /// Counts another attempt, if the request is a purge or a deletion.
    pub(super) fn count(&mut self, kind: &QueueRequestKind) {
        if matches!(
            kind,
            QueueRequestKind::Purge | QueueRequestKind::Delete { .. }
        ) {
            self.last = self.last.wrapping_add(1);
        }
    }

    /// Returns the id to send for the current attempt of `request`.
    pub(super) fn id(self, request: u64) -> u64 {
        request | u64::from(self.last) << SHIFT
    }

    /// Splits an id into the request id and the attempt number.
    pub(super) fn split(id: u64) -> (u64, u16) {
        (id & !(u64::from(u16::MAX) << SHIFT), (id >> SHIFT) as u16)
    }

    /// Handles the response to one attempt. Returns the response for the client, or `None` while a
    /// later attempt may still take effect.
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
        // A successful deletion is final, because later attempts have nothing left to delete.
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

    /// Returns the client-visible results of a request that is sent twice and gets these responses.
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
            ["None", "Some(MessageCount(6))"]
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
            ["None", "Some(MessageCount(2))"]
        );
    }

    #[test]
    fn internal_request_id_is_unchanged_by_split() {
        let own = super::super::INTERNAL_REQUEST + 3;
        assert_eq!(Retries::split(own), (own, 0));
    }
}
