//! Limits the number of client sockets, so that clients cannot use up the file descriptors that
//! storage needs.
//!
//! Each listener asks for a permit right after accepting a socket, and closes the socket if it gets
//! none. AMQP clients cannot take the last permits, so health checks and operators still reach a
//! full node over HTTP. The sockets of shovels and federation links count like those of AMQP clients.

use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;

/// The limit divided by this number is kept for HTTP, up to `HTTP_RESERVE_MAX`.
const HTTP_RESERVE_DIVISOR: u64 = 8;
const HTTP_RESERVE_MAX: u64 = 64;
/// The links of users who are not administrators may have the limit divided by this number.
const LIMITED_LINKS_DIVISOR: u64 = 2;

/// The protocol of a client socket, with or without TLS.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum SocketKind {
    /// AMQP, or another messaging protocol.
    Amqp,
    /// The HTTP API.
    Http,
}

/// Counts the client sockets of all listeners. There is no limit until one is set.
#[derive(Debug, Default)]
pub struct SocketBudget(Mutex<BudgetState>);

#[derive(Debug, Default)]
struct BudgetState {
    limit: Option<u64>,
    open: u64,
    /// The part of `open` that belongs to links of users who are not administrators.
    limited_links: u64,
    /// Whether an operator has stopped the admission of messaging clients.
    is_suspended: bool,
}

/// The right to keep one client socket open. Drop it when the socket is closed.
#[derive(Debug)]
pub struct SocketPermit {
    budget: Arc<SocketBudget>,
    is_limited_link: bool,
}

impl SocketBudget {
    /// Sets the maximum number of client sockets.
    pub fn set_limit(&self, limit: u64) {
        self.0.lock().limit = Some(limit);
    }

    /// Returns the maximum number of client sockets, if there is one.
    pub fn limit(&self) -> Option<u64> {
        self.0.lock().limit
    }

    pub fn set_suspended(&self, is_suspended: bool) {
        self.0.lock().is_suspended = is_suspended;
    }

    pub fn is_suspended(&self) -> bool {
        self.0.lock().is_suspended
    }

    /// Returns whether the limit allows a new socket of this kind.
    pub fn has_room(&self, kind: SocketKind) -> bool {
        self.0.lock().has_room(kind)
    }

    /// Returns a permit for a socket that was just accepted, or logs its refusal.
    pub fn admit(self: &Arc<Self>, kind: SocketKind, peer: SocketAddr) -> Option<SocketPermit> {
        let mut state = self.0.lock();
        if state.is_suspended && kind == SocketKind::Amqp {
            drop(state);
            tracing::info!(%peer, "refusing connections: the client listeners are suspended");
            return None;
        }
        if state.has_room(kind) {
            state.open += 1;
            return Some(SocketPermit {
                budget: self.clone(),
                is_limited_link: false,
            });
        }
        let sockets = state.open;
        drop(state);
        tracing::warn!(%peer, protocol = ?kind, sockets, "refusing connections: too few file descriptors are left; raise the open file limit (ulimit -n, LimitNOFILE)");
        None
    }

    /// Returns a permit for a socket that a link is about to open.
    pub fn admit_link(self: &Arc<Self>, is_limited: bool) -> Option<SocketPermit> {
        let mut state = self.0.lock();
        let share = state
            .limit
            .map_or(u64::MAX, |limit| limit / LIMITED_LINKS_DIVISOR);
        if !state.has_room(SocketKind::Amqp) || (is_limited && state.limited_links >= share) {
            return None;
        }
        state.open += 1;
        state.limited_links += u64::from(is_limited);
        Some(SocketPermit {
            budget: self.clone(),
            is_limited_link: is_limited,
        })
    }
}

impl BudgetState {
    fn has_room(&self, kind: SocketKind) -> bool {
        self.limit.is_none_or(|limit| {
            let reserve = match kind {
                SocketKind::Amqp => HTTP_RESERVE_MAX.min(limit / HTTP_RESERVE_DIVISOR),
                SocketKind::Http => 0,
            };
            self.open < limit - reserve
        })
    }
}

impl Drop for SocketPermit {
    fn drop(&mut self) {
        let mut state = self.budget.0.lock();
        state.open -= 1;
        state.limited_links -= u64::from(self.is_limited_link);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_leave_sockets_for_clients_and_operators() {
        let budget = Arc::new(SocketBudget::default());
        budget.set_limit(80);
        let take_all =
            |is_limited| Vec::from_iter((0..100).map_while(|_| budget.admit_link(is_limited)));
        let limited = take_all(true);
        assert_eq!(limited.len(), 40);
        let others = take_all(false);
        assert_eq!(others.len(), 30);
        assert!(budget.has_room(SocketKind::Http) && !budget.has_room(SocketKind::Amqp));
        drop(limited);
        assert_eq!(take_all(true).len(), 40);
    }
}
