//! [`BufferGauge`], which reports the size of a buffer of striped messages to the handler.

use crate::{Handler, StripeBuffer};

/// The step in which sizes are reported. A smaller one would wake the main runtime for the ordinary
/// reordering of stripes.
const GRANULE_BYTES: usize = 2 << 20;

/// Returns the size that is reported for a buffer of `bytes`.
pub(super) fn rounded(bytes: usize) -> usize {
    bytes - bytes % GRANULE_BYTES
}

/// The reported size of one buffer. Dropping it reports 0. A single task owns it, so that the handler
/// sees the changes in order.
pub(super) struct BufferGauge<'a> {
    handler: &'a dyn Handler,
    buffer: StripeBuffer,
    reported: usize,
}

impl<'a> BufferGauge<'a> {
    pub(super) fn new(handler: &'a dyn Handler, buffer: StripeBuffer) -> Self {
        Self {
            handler,
            buffer,
            reported: 0,
        }
    }

    pub(super) fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.reported, rounded(bytes));
        if before != self.reported {
            (self.handler).buffer_resized(self.buffer, before, self.reported);
        }
    }
}

impl Drop for BufferGauge<'_> {
    fn drop(&mut self) {
        self.set(0);
    }
}
