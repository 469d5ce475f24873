//! Keeps a leaving link whose settled messages wait for the end of an alarm.
//!
//! Such a link is *parked* at a handle above the client's, where it sends no frames. The client then
//! gets the response to its `detach` or `end` at once, and can reuse the handle or the channel.

use super::Session;
use crate::connection::ConnectionCore;
use crate::limits::HANDLE_MAX;
use crate::link::{LinkId, LinkScope};
use warren_session_host::Host;

pub(super) fn is_parked(handle: u32) -> bool {
    handle > HANDLE_MAX
}

impl Session {
    /// Parks a link if the client has ended it, and only its backlog remains.
    #[cold]
    pub(super) fn park(
        &mut self,
        handle: u32,
        connection: &mut ConnectionCore,
        host: &mut impl Host,
    ) {
        let scope = &mut LinkScope {
            connection,
            session: &mut self.core,
            host,
            handle,
            reply: None,
        };
        // Pending publishes refer to their link by its handle, so these handles are never reused.
        if let Some(spare) = scope.session.parked.checked_add(HANDLE_MAX + 1)
            && self.links.len() <= 2 * HANDLE_MAX as usize
            && self
                .links
                .get_mut(&handle)
                .is_some_and(|link| link.detach_early(scope))
            && let Some(link) = self.links.remove(&handle)
        {
            self.core.parked += 1;
            self.links.insert(spare, link);
            connection.blocked.insert(LinkId {
                channel: self.core.channel,
                handle: spare,
            });
        }
    }

    pub(super) fn has_only_parked_links(&self) -> bool {
        self.links.keys().next().is_some_and(|&n| is_parked(n))
    }

    /// Returns whether both sides have sent `end`, and a new session can take over the links.
    pub(crate) fn is_replaceable(&self) -> bool {
        self.core.has_client_ended
            && self.core.is_end_sent
            && self.core.requests.is_empty()
            && self.has_only_parked_links()
    }

    /// Takes over the parked links of the channel's previous session.
    pub(crate) fn inherit_links(&mut self, previous: Self) {
        (self.links, self.core.parked) = (previous.links, previous.core.parked);
        self.core.order = previous.core.order;
    }
}
