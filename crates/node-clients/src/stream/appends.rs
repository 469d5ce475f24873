//! The appends of one connection that await their outcome.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll};
use warren_model::QueueId;
use warren_node_core::alarms::Alarms;
use warren_node_core::publish::MeteredPublishes;
use warren_node_core::streams::StreamError;

/// The indexes of an append's refused entries.
pub(super) type AppendResult = Result<Vec<u32>, StreamError>;

/// Reports the outcomes of each stream in order. A stream without a leader delays no other.
#[derive(Default)]
pub(super) struct Appends {
    pending: BTreeMap<QueueId, VecDeque<(u64, BoxFuture<'static, AppendResult>)>>,
    count: usize,
    metered: MeteredPublishes,
}

impl Appends {
    /// Takes the bytes of the next append from its virtual host's allowance under `max-bytes`.
    pub(super) fn meter(&mut self, alarms: &Alarms, vhost: &str, bytes: u64) {
        self.metered.add(alarms, vhost, || bytes);
    }

    pub(super) fn push(
        &mut self,
        stream: QueueId,
        ticket: u64,
        outcome: impl Future<Output = AppendResult> + Send + 'static,
    ) {
        let pending = self.pending.entry(stream).or_default();
        pending.push_back((ticket, outcome.boxed()));
        self.count += 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Calls `complete` with the ticket and outcome of each append that has finished.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        mut complete: impl FnMut(u64, AppendResult),
    ) {
        let before = self.count;
        self.pending.retain(|_, pending| {
            while let Some((ticket, outcome)) = pending.front_mut()
                && let Poll::Ready(result) = outcome.poll_unpin(cx)
            {
                complete(*ticket, result);
                pending.pop_front();
                self.count -= 1;
            }
            !pending.is_empty()
        });
        if self.count < before {
            self.metered.settle(before - self.count, before);
        }
    }
}
