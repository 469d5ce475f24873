//! Applies the host's reports to a session: the replies to its requests, the outcomes of its
//! publishes, and the order to close.

use crate::connection::{Phase, Session};
use warren_amqp091::CONNECTION_FORCED;
use warren_session_host::{Host, HostReply, PublishOutcome, QueueSession};

impl QueueSession for Session {
    fn reply(&mut self, number: u16, id: u64, reply: HostReply, host: &mut impl Host) {
        if self.phase == Phase::Ending && number == 0 && self.last_fence == Some(id) {
            self.finish_ending(&reply);
        }
        if number == 0 {
            return self.continue_waiting_method(id, reply, host);
        }
        if self.phase != Phase::Running {
            return;
        }
        let Some(channel) = self.channels.get_mut(number) else {
            return;
        };
        if let Err((error, method)) = channel.handle_reply(&mut self.core, id, reply, host) {
            self.handle_error(number, error, method, host);
        }
        self.remove_closed(number, host);
        self.drain_backlog(number, host);
    }

    #[inline]
    fn confirm(&mut self, number: u16, sequence: u64, outcome: PublishOutcome<'_>) {
        if let Some(channel) = self.channels.get_mut(number)
            && let Some(confirms) = &mut channel.confirms
        {
            confirms.record_outcome(sequence, outcome);
            channel.schedule_confirm_flush(&mut self.core);
        }
    }

    fn flush_confirms(&mut self) {
        while let Some(number) = self.core.dirty.pop() {
            if let Some(channel) = self.channels.get_mut(number) {
                channel.dirty = false;
                channel.flush_confirms(&mut self.core);
            }
        }
    }

    fn force_close(&mut self, reason: &str, host: &mut impl Host) {
        self.refuse(CONNECTION_FORCED, reason, host);
    }

    fn revoke_consumers(&mut self, consumers: &[u32], host: &mut impl Host) -> bool {
        self.cancel_forbidden(consumers, host)
    }

    fn unfinished_bytes(&self) -> u64 {
        self.core.unfinished.get()
    }

    fn channel_numbers(&self) -> impl Iterator<Item = u16> {
        self.channels.iter().map(|channel| channel.number)
    }
}
