//! Link credit for a consumer of a stream. The connection enforces it, because readers pull.
//!
//! A drain or an echo first asks the stream's leader for the stream's *bounds*. A drain then ends when
//! the credit is used up, or when the consumer has passed the end that the leader has reported. It
//! therefore covers every message that was confirmed before it, and ends however fast the stream grows.
//!
//! Cost: at most one query of the bounds is in flight per link, however many flows arrive.

use std::ops::Range;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use warren_model::QueueRef;
use warren_model::stream::StreamStart;
use warren_node_core::cluster::inbox::{InboxMessage, StreamEvent};
use warren_node_core::streams::StreamSession;
use warren_session_host::{LinkFlow, LinkReport};

/// The query repeats while a report is pending: it may fail, and retention may remove the messages
/// that a drain is waiting for.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// The flow control state of one link.
pub(super) struct LinkCredit {
    credit: u32,
    /// Whether the link is among those that wait for their session's window.
    pub(super) is_parked: bool,
    report: Option<PendingReport>,
    last_query: u64,
    /// The number of the query that the pending report needs.
    query: watch::Sender<Option<u64>>,
}

#[derive(Default)]
struct PendingReport {
    is_drain: bool,
    bounds: Option<Range<u64>>,
}

/// Answers a link's queries of the bounds.
pub(super) struct BoundsTask {
    pub(super) consumer: u32,
    pub(super) session: StreamSession,
    pub(super) stream: QueueRef,
    pub(super) queries: watch::Receiver<Option<u64>>,
    pub(super) inbox: mpsc::UnboundedSender<InboxMessage>,
}

impl LinkCredit {
    /// Returns a link without credit, and the queries for its [`BoundsTask`].
    pub(super) fn new() -> (Self, watch::Receiver<Option<u64>>) {
        let (query, queries) = watch::channel(None);
        let link = Self {
            credit: 0,
            is_parked: false,
            report: None,
            last_query: 0,
            query,
        };
        (link, queries)
    }

    pub(super) fn has_credit(&self) -> bool {
        self.credit > 0
    }

    pub(super) fn record_delivery(&mut self) {
        self.credit = self.credit.saturating_sub(1);
    }

    /// Replaces the credit. A pending report remains due.
    pub(super) fn handle_flow(&mut self, flow: LinkFlow) {
        self.credit = flow.credit;
        if flow.drain || (flow.echo && self.report.is_none()) {
            self.last_query += 1;
            self.query.send_replace(Some(self.last_query));
            self.report = Some(PendingReport::default());
        }
        if let Some(report) = &mut self.report {
            report.is_drain = flow.drain;
        }
    }

    /// Records the result of a query. A repetition moves only the start.
    pub(super) fn handle_bounds(&mut self, query: u64, bounds: Range<u64>) {
        if let Some(report) = self.report.as_mut().filter(|_| query == self.last_query) {
            report.bounds.get_or_insert(bounds.clone()).start = bounds.start;
        }
    }

    /// Returns the pending report if it is due. The consumer continues at `next_offset`.
    pub(super) fn take_report(&mut self, next_offset: u64) -> Option<LinkReport> {
        let report = self.report.as_ref()?;
        let (bounds, is_drained) = (report.bounds.as_ref()?, report.is_drain);
        let available = bounds.end.saturating_sub(next_offset.max(bounds.start));
        if is_drained {
            if available > 0 && self.credit > 0 {
                return None;
            }
            self.credit = 0;
        }
        self.report = None;
        self.query.send_replace(None);
        Some(LinkReport {
            available,
            is_drained,
        })
    }
}

impl BoundsTask {
    /// Runs until the link or its connection ends. The consumer has started at `start_offset`.
    pub(super) async fn run(mut self, start_offset: u64) -> Option<()> {
        let mut last_sent = None;
        loop {
            let query = (*self.queries.wait_for(Option::is_some).await.ok()?)?;
            let first = self.session.resolve(self.stream, StreamStart::First);
            let end = self.session.resolve(self.stream, StreamStart::Next);
            if let (Ok(first), Ok(end)) = (first.await, end.await)
                && last_sent.replace((query, first)) != Some((query, first))
            {
                let event = StreamEvent::Bounds {
                    consumer: self.consumer,
                    query,
                    offsets: first.max(start_offset)..end,
                };
                self.inbox
                    .send(InboxMessage::Stream(Box::new(event)))
                    .ok()?;
            }
            if let Ok(changed) = tokio::time::timeout(QUERY_INTERVAL, self.queries.changed()).await
            {
                changed.ok()?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DRAIN: LinkFlow = LinkFlow {
        credit: 2,
        drain: true,
        echo: false,
    };

    fn draining() -> LinkCredit {
        let (mut link, _) = LinkCredit::new();
        link.handle_flow(DRAIN);
        link
    }

    fn report(link: &mut LinkCredit, next_offset: u64) -> Option<(u64, bool)> {
        let report = link.take_report(next_offset)?;
        Some((report.available, report.is_drained))
    }

    #[test]
    fn drain_ends_at_the_first_reported_end() {
        let mut link = draining();
        link.handle_bounds(1, 0..10);
        link.handle_bounds(1, 5..20);
        assert_eq!(report(&mut link, 9), None);
        assert_eq!(report(&mut link, 10), Some((0, true)));
        assert!(!link.has_credit() && link.query.borrow().is_none());
    }

    #[test]
    fn drain_ends_when_retention_removes_its_messages() {
        let mut link = draining();
        link.handle_bounds(1, 0..10);
        link.handle_bounds(1, 10..10);
        assert_eq!(report(&mut link, 3), Some((0, true)));
    }

    #[test]
    fn drain_ignores_the_bounds_of_an_earlier_flow() {
        let mut link = draining();
        link.handle_flow(DRAIN);
        link.handle_bounds(1, 0..0);
        assert_eq!(report(&mut link, 0), None);
    }

    #[test]
    fn superseded_drain_is_reported_and_keeps_the_credit() {
        let (mut link, drain) = (draining(), false);
        link.handle_flow(LinkFlow { drain, ..DRAIN });
        link.handle_bounds(1, 0..10);
        assert_eq!(report(&mut link, 4), Some((6, false)));
        assert!(link.has_credit());
    }
}
