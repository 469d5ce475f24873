//! A consumer's count of unacked deliveries, and the byte credit that it owes its queue.

use crate::Host;
use warren_model::Credit;

/// The progress of one consumer, as its session records it.
#[derive(Debug, Default)]
pub struct ConsumerProgress {
    unacked: u32,
    /// The time of the last settlement, or of the first delivery after all were settled.
    progress_ms: u64,
    credit_due: u32,
    /// The credit that is due is returned when `unacked` falls below this. 0 unless it waits.
    credit_resumes_below: u32,
}

impl ConsumerProgress {
    /// Returns the number of deliveries that wait for a settlement.
    #[inline]
    pub fn unacked(&self) -> u32 {
        self.unacked
    }

    /// Returns the value for [`crate::ConsumerStatus::stalled_since_ms`].
    pub fn stalled_since_ms(&self) -> Option<u64> {
        (self.unacked > 0).then_some(self.progress_ms)
    }

    /// Records a delivery that needs a settlement.
    #[inline]
    pub fn record_delivery(&mut self, now_ms: u64) {
        if self.unacked == 0 {
            self.progress_ms = now_ms;
        }
        self.unacked += 1;
    }

    /// Records that a delivery is in the output, and returns the credit once `batch` bytes are due.
    #[inline]
    pub fn record_written(
        &mut self,
        consumer: u32,
        record_len: usize,
        batch: u32,
        host: &mut impl Host,
    ) {
        let cost = record_len as u32 + Credit::OVERHEAD;
        self.credit_due = self.credit_due.saturating_add(cost);
        if self.credit_due >= batch {
            self.credit_resumes_below = host.unacked_max(record_len);
            self.return_credit(consumer, host);
        }
    }

    /// Records a settlement, and returns the credit that has waited for it.
    #[inline]
    pub fn record_settlement(&mut self, consumer: u32, host: &mut impl Host) {
        self.unacked = self.unacked.saturating_sub(1);
        self.progress_ms = host.now_ms();
        self.return_credit(consumer, host);
    }

    #[inline]
    fn return_credit(&mut self, consumer: u32, host: &mut impl Host) {
        if self.unacked < self.credit_resumes_below {
            self.credit_resumes_below = 0;
            host.credit(consumer, std::mem::take(&mut self.credit_due));
        }
    }
}
