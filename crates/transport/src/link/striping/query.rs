//! Queries, with which a sender learns that a thread link works and which messages the peer has
//! handled.
//!
//! A query is a request on the thread link's control stream. Its head is the [`ConnectionToken`] and the
//! class byte. The reply's head has the fields of [`Progress`], each as a little-endian `u64`.

use crate::link::PeerConnection;
use crate::{Frame, RequestError, TrafficClass};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::Instant;

/// Identifies a main link on both of its ends.
///
/// While a main link is being replaced, one end of a new thread link may attach it to the old link
/// and the other to the new one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ConnectionToken([u8; 16]);

impl ConnectionToken {
    /// Derives the token from the connection's TLS session.
    pub(super) fn of(main: &quinn::Connection) -> Option<Self> {
        let mut token = [0; 16];
        let exported = main.export_keying_material(&mut token, b"EXPORTER-warren-striping", b"");
        exported.ok().map(|()| Self(token))
    }
}

/// The reply to a query.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Progress {
    /// The peer has handled all messages before this one.
    pub next_number: u64,
    /// The bytes of the class that have arrived on this thread link.
    pub received_bytes: u64,
}

/// A query that awaits its reply. Dropping it cancels the request.
pub(super) struct Query {
    link: Arc<PeerConnection>,
    id: u64,
    reply: oneshot::Receiver<Result<Frame, RequestError>>,
    sent_at: Instant,
    /// The age of the query when it was last found to be pending. Checks may pause for any time, so
    /// only this much of a delay is known to be the link's.
    pending_for: Duration,
}

/// The state of a [`Query`].
pub(super) enum QueryState {
    Pending,
    /// The peer has replied, which took at least `delay`.
    Answered {
        progress: Progress,
        delay: Duration,
    },
    /// The query was refused, has lost its link or has timed out.
    Failed,
}

impl Query {
    /// Sends a query. Returns `None` if the link is down.
    pub(super) fn send(
        link: &Arc<PeerConnection>,
        token: ConnectionToken,
        class: TrafficClass,
    ) -> Option<Self> {
        let (id, reply) = link
            .request(TrafficClass::Control, encode(token, class))
            .ok()?;
        Some(Self {
            link: link.clone(),
            id,
            reply,
            sent_at: Instant::now(),
            pending_for: Duration::ZERO,
        })
    }

    /// Checks for the reply without waiting, so that its arrival wakes no task.
    pub(super) fn check(&mut self, now: Instant, timeout: Duration) -> QueryState {
        let age = now.saturating_duration_since(self.sent_at);
        let delay = std::mem::replace(&mut self.pending_for, age);
        let answered = |progress| QueryState::Answered { progress, delay };
        match self.reply.try_recv() {
            Ok(Ok(reply)) => decode_reply(&reply).map_or(QueryState::Failed, answered),
            Err(TryRecvError::Empty) if age < timeout => QueryState::Pending,
            Ok(Err(_)) | Err(TryRecvError::Empty | TryRecvError::Closed) => QueryState::Failed,
        }
    }
}

impl Drop for Query {
    fn drop(&mut self) {
        self.link.cancel_request(self.id);
    }
}

fn encode(token: ConnectionToken, class: TrafficClass) -> Frame {
    Frame::from_head([&token.0[..], &[class.byte()]].concat())
}

pub(super) fn decode(query: &Frame) -> Option<(ConnectionToken, TrafficClass)> {
    let (token, rest) = query.head.split_first_chunk()?;
    Some((
        ConnectionToken(*token),
        TrafficClass::from_byte(*rest.first()?)?,
    ))
}

pub(super) fn encode_reply(progress: Progress) -> Frame {
    let fields = [progress.next_number, progress.received_bytes];
    Frame::from_head(fields.map(u64::to_le_bytes).concat())
}

fn decode_reply(reply: &Frame) -> Option<Progress> {
    let (next_number, rest) = reply.head.split_first_chunk()?;
    Some(Progress {
        next_number: u64::from_le_bytes(*next_number),
        received_bytes: u64::from_le_bytes(*rest.first_chunk()?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::striping::Receivers;

    fn progress(next_number: u64, received_bytes: u64) -> Progress {
        Progress {
            next_number,
            received_bytes,
        }
    }

    #[test]
    fn only_query_for_own_main_link_and_striped_class_is_answered() {
        let (own, other) = (ConnectionToken([1; 16]), ConnectionToken([2; 16]));
        let receivers = Receivers {
            token: Some(own),
            ..Receivers::default()
        };
        let answer = |query: &Frame| decode_reply(&receivers.reply_to(query, |_| 7)?);
        let valid = encode(own, TrafficClass::Publish);
        assert_eq!(answer(&valid), Some(progress(1, 7)));
        assert_eq!(answer(&encode(other, TrafficClass::Publish)), None);
        assert_eq!(answer(&encode(own, TrafficClass::Raft)), None);
        for end in 0..valid.head.len() {
            assert_eq!(answer(&Frame::from_head(valid.head.slice(..end))), None);
        }
    }
}
