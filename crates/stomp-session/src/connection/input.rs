//! Divides the client's bytes into frames, and processes them in order.
//!
//! A frame that waits for the host is kept in the backlog. The input behind it normally stalls.
//! During an alarm it joins the backlog instead, so that the acknowledgements which may end the
//! alarm are still read. For the same reason, `SUBSCRIBE` then passes the waiting `SEND` frames.

use super::backlog::{Entry, Origin, PartialFrame, RawFrame};
use super::task::Task;
use super::{Connection, Phase, Version};
use crate::codec::{Extent, Frame, HeaderSyntax, Scanner, find_receipt, gap_len};
use crate::config::HEAD_BYTES_MAX;
use crate::destination;
use crate::error::{Failure, Result, quoted};
use std::borrow::Cow;
use warren_session_host::{Address, DuplexSession, Host, Pressure};

/// The result of processing a frame.
pub(super) enum Handling {
    /// The frame has taken effect, so its receipt is due.
    Done,
    /// The frame is accepted, and its handler has arranged for the receipt.
    Accepted,
    /// The task completes the frame.
    Continue(Task),
    /// The frame must be processed again after the task.
    RetryAfter(Task),
    /// The frame must be processed again when the host has room.
    Busy,
    /// The frame belongs to the open transaction with this index.
    Stage(usize),
}

impl DuplexSession for Connection {
    fn set_pressure(&mut self, pressure: Pressure) {
        self.pressure = pressure;
    }

    fn resume(&mut self, host: &mut impl Host) {
        self.has_host_progressed = false;
        if self.request.is_none() {
            self.advance_task(None, host);
        }
        self.process_backlog(host);
    }

    /// Leaves less than 64 KiB of an incomplete frame, unless the input stalls.
    fn input(&mut self, input: &[u8], host: &mut impl Host) -> usize {
        let mut done = 0;
        self.is_input_stalled = false;
        while let taken @ 1.. = self.take_input(&input[done..], host) {
            done += taken;
        }
        self.subscribe_during_alarm(host);
        self.continue_ending(host);
        done
    }

    fn has_backlog(&self) -> bool {
        self.is_input_stalled || self.is_waiting()
    }

    fn is_input_stalled(&self) -> bool {
        self.is_input_stalled
    }

    fn can_resume(&self) -> bool {
        (self.has_host_progressed && self.has_backlog()) || self.is_fence_due()
    }

    fn shared_bytes(&self) -> u64 {
        self.backlog.bytes()
    }
}

impl Connection {
    /// Returns whether earlier frames keep the next one from being processed.
    fn is_waiting(&self) -> bool {
        self.task.is_some() || !self.backlog.is_empty()
    }

    fn header_syntax(&self) -> HeaderSyntax {
        match self.version {
            _ if self.phase == Phase::Connect => HeaderSyntax::Literal,
            Version::V10 => HeaderSyntax::Trimmed,
            Version::V11 | Version::V12 => HeaderSyntax::Escaped,
        }
    }

    /// Consumes at most one frame, and returns the number of bytes.
    fn take_input(&mut self, input: &[u8], host: &mut impl Host) -> usize {
        if input.is_empty() || matches!(self.phase, Phase::Ending | Phase::Closed) {
            return input.len();
        }
        if self.partial.bytes.is_empty()
            && let gap @ 1.. = gap_len(input)
        {
            return gap;
        }
        if matches!(self.phase, Phase::Login | Phase::Open)
            || (self.is_waiting() && !self.pressure.is_alarm)
        {
            return self.stall();
        }
        if !self.partial.bytes.is_empty() {
            return self.extend_partial(input, host);
        }
        let extent = match self.scan(input) {
            Some(extent) => extent,
            None if self.phase == Phase::Closed => return input.len(),
            None if input.len() < HEAD_BYTES_MAX => return 0,
            None => return self.extend_partial(input, host),
        };
        let raw = RawFrame {
            bytes: Cow::Borrowed(&input[..extent.len]),
            extent,
            origin: Origin::Input,
        };
        if self.is_waiting() && !self.has_room_in_backlog() && !may_overtake(&raw) {
            return self.stall();
        }
        self.accept(raw, host);
        extent.len
    }

    fn stall(&mut self) -> usize {
        self.is_input_stalled = true;
        0
    }

    fn has_room_in_backlog(&self) -> bool {
        self.backlog.bytes() + (self.partial.bytes.len() as u64) < self.pressure.backlog_bytes_max()
    }

    /// Continues to scan the frame at the start of `bytes`. An invalid one ends the connection.
    fn scan(&mut self, bytes: &[u8]) -> Option<Extent> {
        let frame_max = match self.phase == Phase::Connect {
            true => HEAD_BYTES_MAX,
            false => self.frame_max() as usize,
        };
        let scanned = self.scanner.scan(bytes, HEAD_BYTES_MAX, frame_max);
        scanned.unwrap_or_else(|failure| {
            let head = &bytes[..self.scanner.head_len()];
            self.fail(&failure, find_receipt(head, self.header_syntax()));
            None
        })
    }

    /// Moves input into the large frame that is being assembled, as far as there is memory.
    fn extend_partial(&mut self, input: &[u8], host: &mut impl Host) -> usize {
        let has_room = self.has_room_in_backlog();
        let has_begun = self.partial.origin == Origin::Assembled;
        if (has_room || !self.is_waiting()) && host.can_buffer_content(has_begun) {
            self.partial.origin = Origin::Assembled;
        } else if !has_room || self.consumers.is_empty() {
            // Only a subscriber continues, because its acknowledgements may be behind this frame.
            return self.stall();
        }
        let PartialFrame { mut bytes, origin } = std::mem::take(&mut self.partial);
        let before = bytes.len();
        bytes.extend_from_slice(input);
        let Some(extent) = self.scan(&bytes) else {
            if self.phase != Phase::Closed {
                self.partial = PartialFrame { bytes, origin };
            }
            return input.len();
        };
        bytes.truncate(extent.len);
        let raw = RawFrame {
            bytes: Cow::Owned(bytes),
            extent,
            origin,
        };
        self.accept(raw, host);
        extent.len - before
    }

    /// Processes a frame that has just arrived, or adds it to the backlog.
    fn accept(&mut self, raw: RawFrame<'_>, host: &mut impl Host) {
        self.scanner = Scanner::default();
        if !self.is_waiting() {
            if self.process(raw, host) {
                self.process_backlog(host);
            }
        } else if may_overtake(&raw) {
            self.process(raw, host);
        } else {
            self.backlog.push_back(Entry::Frame(raw.into_owned()));
        }
    }

    fn process_backlog(&mut self, host: &mut impl Host) {
        while self.task.is_none()
            && let Some(entry) = self.backlog.pop_front()
        {
            match entry {
                Entry::CommitEnd(receipt) => self.unconfirmed.end_commit(receipt),
                Entry::Frame(raw) => {
                    if !self.process(raw, host) {
                        return;
                    }
                }
            }
        }
    }

    /// Processes the `SUBSCRIBE` frames that wait only for blocked messages. None passes a `SEND` that
    /// has yet to declare its queue, because the first declaration decides the queue's arguments.
    fn subscribe_during_alarm(&mut self, host: &mut impl Host) {
        let syntax = self.header_syntax();
        while self.pressure.is_alarm && self.task.is_none() {
            let may_pass = |raw: &RawFrame<'_>| {
                let Ok(frame) = Frame::decode(&raw.bytes, raw.extent, syntax) else {
                    return false;
                };
                frame.command == b"SEND"
                    && match destination::parse(&frame) {
                        Ok(Address::DeclaredQueue(name)) => self.declared.contains(&name, host),
                        address => address.is_ok(),
                    }
            };
            let Some(raw) = self.backlog.take_subscribe(may_pass) else {
                return;
            };
            self.process(raw, host);
        }
    }

    /// Processes a frame, or puts it at the front of the backlog. Returns false if the host is busy.
    fn process(&mut self, raw: RawFrame<'_>, host: &mut impl Host) -> bool {
        let syntax = self.header_syntax();
        let frame = match Frame::decode(&raw.bytes, raw.extent, syntax) {
            Ok(frame) => frame,
            Err(failure) => {
                self.fail(&failure, find_receipt(raw.head(), syntax));
                return true;
            }
        };
        match self.dispatch(&frame, &raw, host) {
            Ok(Handling::Done) => self.write_receipt(frame.header("receipt")),
            Ok(Handling::Accepted) => {}
            Ok(Handling::Continue(task)) => self.start_task(task, frame.receipt(), true, host),
            Ok(Handling::RetryAfter(task)) => {
                let receipt = frame.receipt();
                self.backlog.push_front(Entry::Frame(raw.into_owned()));
                self.start_task(task, receipt, false, host);
            }
            Ok(Handling::Busy) => {
                self.backlog.push_front(Entry::Frame(raw.into_owned()));
                return false;
            }
            Ok(Handling::Stage(index)) => self.transactions.stage(index, raw),
            Err(failure) => self.fail(&failure, frame.receipt()),
        }
        true
    }

    fn dispatch(
        &mut self,
        frame: &Frame<'_>,
        raw: &RawFrame<'_>,
        host: &mut impl Host,
    ) -> Result<Handling> {
        if self.phase == Phase::Connect {
            return self.connect(raw, frame, host).map(|()| Handling::Accepted);
        }
        match frame.command {
            b"SEND" => self.send(frame, raw, host),
            b"ACK" | b"NACK" => self.settle(frame, raw, host),
            b"SUBSCRIBE" => self.subscribe(frame, host),
            b"UNSUBSCRIBE" => self.unsubscribe(frame),
            b"BEGIN" => self.transactions.begin(frame).map(|()| Handling::Done),
            b"ABORT" if warren_model::mutant!(AbortCommits) => self.commit(frame),
            b"ABORT" => self.transactions.end(frame).map(|_| Handling::Done),
            b"COMMIT" => self.commit(frame),
            b"DISCONNECT" => Ok(self.disconnect(frame, host)),
            command => {
                let detail = format!("Could not interpret command \"{}\"\n", quoted(command));
                Err(Failure::new("Bad command", detail))
            }
        }
    }
}

/// Returns whether a frame is an acknowledgement outside any transaction.
fn may_overtake(raw: &RawFrame<'_>) -> bool {
    let is_settlement = raw.is_command(b"ACK") || raw.is_command(b"NACK");
    is_settlement && memchr::memmem::find(raw.head(), b"\ntransaction:").is_none()
}
