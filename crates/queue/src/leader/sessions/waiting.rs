//! The requests that wait until a queue can respond.
//!
//! They are grouped by session, so that handling one session does not visit the requests of all
//! others. Thousands can be waiting when clients reconnect during consumer recovery.

use crate::protocol::QueueRequest;
use std::collections::BTreeMap;
use std::time::Duration;
use warren_model::SessionId;

#[derive(Debug, Default)]
pub(in crate::leader) struct WaitingRequests {
    /// Invariant: no list is empty.
    sessions: BTreeMap<SessionId, Vec<WaitingRequest>>,
    pushed: u64,
}

#[derive(Debug)]
struct WaitingRequest {
    order: u64,
    since: Duration,
    request: QueueRequest,
}

impl WaitingRequests {
    pub(in crate::leader) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    pub(super) fn has_session(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    /// Adds a request that arrived at `since`.
    pub(in crate::leader) fn push(&mut self, since: Duration, request: QueueRequest) {
        self.pushed += 1;
        let waiting = self.sessions.entry(request.session).or_default();
        waiting.push(WaitingRequest {
            order: self.pushed,
            since,
            request,
        });
    }

    /// Removes those of a session's requests that `is_obsolete` selects.
    pub(super) fn discard(
        &mut self,
        session: SessionId,
        is_obsolete: impl Fn(&QueueRequest) -> bool,
    ) {
        let Some(waiting) = self.sessions.get_mut(&session) else {
            return;
        };
        waiting.retain(|waiting| {
            #[cfg(test)]
            crate::testing::count_step();
            !is_obsolete(&waiting.request)
        });
        if waiting.is_empty() {
            self.sessions.remove(&session);
        }
    }

    /// Removes all requests and returns them in order, each with its arrival time.
    pub(in crate::leader) fn take(
        &mut self,
    ) -> impl Iterator<Item = (Duration, QueueRequest)> + use<> {
        let sessions = std::mem::take(&mut self.sessions);
        let mut all: Vec<WaitingRequest> = sessions.into_values().flatten().collect();
        all.sort_unstable_by_key(|waiting| waiting.order);
        all.into_iter()
            .map(|waiting| (waiting.since, waiting.request))
    }
}
