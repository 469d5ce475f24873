//! Sends the messages that the cluster lacks, and then the keys and the streams' names.
//!
//! Invariant: a request is sent only after the previous one has succeeded, so a queue's progress
//! never passes a message that it has not received.

use std::collections::{BTreeMap, BTreeSet};

use warren_api_types::restore::{RestoreState, RestoreTarget};
use warren_backup::{Frame, MessageFrame, QueueInfo, QueueNumber};

use super::api::{PAGE_QUEUES, RestoreApi, Step};
use super::source::Source;
use crate::commands::backup::progress::Progress;
use crate::failure::Failure;
use crate::output;

const REQUEST_BYTES: usize = 4 << 20;
/// A node accepts requests of this size plus that of its largest message.
const ALWAYS_ACCEPTED_BYTES: usize = 32 << 20;

struct Upload<'a> {
    api: &'a RestoreApi<'a>,
    /// The queues to load, each with the first position that it lacked at the start.
    queues: BTreeMap<QueueNumber, (&'a QueueInfo, u64)>,
    /// The frames of the next request, and the queues that they refer to.
    frames: Vec<u8>,
    referenced: BTreeSet<QueueNumber>,
    messages: u64,
    progress: Progress,
}

/// `targets` has the state of each queue of the source.
pub(super) fn run(
    source: &Source,
    api: &RestoreApi<'_>,
    targets: &[RestoreTarget],
    quiet: bool,
) -> Result<(), Failure> {
    let queues = (source.queues.iter().zip(targets))
        .filter(|(_, target)| target.state != RestoreState::Loaded)
        .map(|(queue, target)| (queue.info.number, (&queue.info, target.next_position)));
    let mut upload = Upload {
        api,
        queues: queues.collect(),
        frames: Vec::new(),
        referenced: BTreeSet::new(),
        messages: targets.iter().map(|target| target.messages).sum(),
        progress: Progress::new("loading", source.messages(), quiet),
    };
    upload.progress.update(upload.messages);
    source
        .backup
        .read_contents(&mut |frame| upload.add(frame))?;
    upload.flush()
}

impl Upload<'_> {
    fn add(&mut self, frame: Frame) -> Result<(), Failure> {
        if let Frame::Message(message) = frame {
            return self.add_message(message);
        }
        if let Frame::Keys(queue, _) | Frame::Tracking(queue, _) = &frame
            && self.queues.contains_key(queue)
        {
            self.make_room(0, 1)?;
            self.referenced.insert(*queue);
            frame.encode(&mut self.frames);
        }
        Ok(())
    }

    fn add_message(&mut self, mut message: MessageFrame) -> Result<(), Failure> {
        message.placements.retain(|placement| {
            (self.queues.get(&placement.queue)).is_some_and(|(_, next)| placement.position >= *next)
        });
        if message.placements.is_empty() {
            return Ok(());
        }
        let queues = message.placements.iter().map(|placement| placement.queue);
        let new_queues = queues
            .clone()
            .filter(|queue| !self.referenced.contains(queue))
            .count();
        self.make_room(message.record.len(), new_queues)?;
        self.referenced.extend(queues);
        self.messages += message.placements.len() as u64;
        Frame::Message(message).encode(&mut self.frames);
        Ok(())
    }

    fn make_room(&mut self, bytes: usize, new_queues: usize) -> Result<(), Failure> {
        let has_too_many_queues =
            new_queues > 0 && self.referenced.len() + new_queues > PAGE_QUEUES;
        if has_too_many_queues || self.frames.len() + bytes > REQUEST_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Failure> {
        if self.frames.is_empty() {
            return Ok(());
        }
        let mut queue_frames = Vec::new();
        for queue in std::mem::take(&mut self.referenced) {
            Frame::Queue(self.queues[&queue].0.clone()).encode(&mut queue_frames);
        }
        self.frames.splice(..0, queue_frames);
        let sent = self.api.send_frames(Step::Load, &self.frames);
        // The refusal may look like a broken connection, because the node stops reading.
        if sent.is_err() && self.frames.len() > ALWAYS_ACCEPTED_BYTES {
            output::write_status(&format!(
                "the next message has {}; if that exceeds limits.message_bytes_max, raise the limit and repeat the command",
                output::format_size(self.frames.len() as u64)
            ));
        }
        sent?;
        self.frames.clear();
        self.progress.update(self.messages);
        Ok(())
    }
}
