//! Serves [`warren_session_host::HostRequest::AwaitSettlements`].

use super::SessionHost;
use std::collections::btree_map::Entry;
use warren_session_host::HostReply;

/// A request that waits for one receipt from each of several batches.
pub(super) struct AwaitedReceipts {
    channel: u16,
    id: u64,
    remaining: usize,
}

impl SessionHost {
    pub(super) fn await_settlements(&mut self, channel: u16, id: u64) {
        self.flush();
        self.last_internal_request += 1;
        let receipt = self.last_internal_request;
        match self.publisher.request_receipts(receipt) {
            0 => self.reply_through_inbox(channel, id, HostReply::Done),
            remaining => {
                self.awaited_receipts.insert(
                    receipt,
                    AwaitedReceipts {
                        channel,
                        id,
                        remaining,
                    },
                );
            }
        }
    }

    pub(super) fn handle_receipt(&mut self, receipt: u64) {
        let Entry::Occupied(mut awaited) = self.awaited_receipts.entry(receipt) else {
            return;
        };
        awaited.get_mut().remaining -= 1;
        if awaited.get().remaining == 0 {
            let AwaitedReceipts { channel, id, .. } = awaited.remove();
            self.reply_through_inbox(channel, id, HostReply::Done);
        }
    }
}
