//! Decodes a whole backup, and checks what a restore relies on: every queue is defined, every frame
//! belongs to a queue, messages are in order, and the counts match the manifest.

use super::file_name::FileName;
use super::{Backup, ReadError};
use crate::{Frame, List, QueueInfo, QueueKind, QueueNumber, Scope};
use std::collections::{BTreeMap, BTreeSet};

/// A queue of a verified backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredQueue {
    /// Its description.
    pub info: QueueInfo,
    /// The number of its messages.
    pub messages: u64,
    next_position: u64,
}

type Queues = BTreeMap<QueueNumber, StoredQueue>;

const MISPLACED: &str = "a frame does not belong in this file";

impl Backup {
    /// Verifies all files, and returns the queues. `progress` gets the number of messages so far.
    pub fn verify(&self, progress: &mut dyn FnMut(u64)) -> Result<Vec<StoredQueue>, ReadError> {
        let (mut queues, mut messages) = (self.read_queues()?, 0);
        self.check_defined(&queues)?;
        for name in self.content_files() {
            self.read_frames::<ReadError>(name, &mut |frame| {
                messages += count_frame(&mut queues, name, &frame)
                    .map_err(|cause| self.damaged(name, cause))?;
                progress(messages);
                Ok(())
            })?;
        }
        let listed = (self.manifest().queues, self.manifest().messages);
        if listed != (queues.len() as u64, messages) {
            let cause = format!(
                "it lists {} queues and {} messages, but the files hold {} and {messages}",
                listed.0,
                listed.1,
                queues.len()
            );
            return Err(self.damaged(FileName::Manifest, cause));
        }
        Ok(queues.into_values().collect())
    }

    fn read_queues(&self) -> Result<Queues, ReadError> {
        let mut queues = Queues::new();
        self.read_frames(FileName::Queues, &mut |frame| {
            let Frame::Queue(info) = frame else {
                return Err(self.damaged(FileName::Queues, MISPLACED));
            };
            let queue = StoredQueue {
                info,
                messages: 0,
                next_position: 0,
            };
            match queues.insert(queue.info.number, queue) {
                Some(_) => Err(self.damaged(FileName::Queues, "two queues have the same number")),
                None => Ok(()),
            }
        })?;
        Ok(queues)
    }

    fn check_defined(&self, queues: &Queues) -> Result<(), ReadError> {
        let definition = |StoredQueue { info, .. }: &StoredQueue| {
            let list = match info.kind {
                QueueKind::Queue | QueueKind::Stream(_) => List::Queues,
                QueueKind::History => List::Exchanges,
            };
            (list, info.vhost.clone(), info.name.clone())
        };
        let mut undefined: BTreeSet<_> = queues.values().map(definition).collect();
        if undefined.len() < queues.len() {
            return Err(self.damaged(FileName::Queues, "two queues have the same name"));
        }
        self.read_definitions::<ReadError>(&Scope::default(), &mut |list, row| {
            undefined.remove(&(list, row.vhost, row.name));
            Ok(())
        })?;
        undefined.first().map_or(Ok(()), |(_, vhost, name)| {
            Err(self.damaged(
                FileName::Definitions,
                format!("it does not define {name:?} in vhost {vhost:?}"),
            ))
        })
    }
}

/// Checks a frame of the file `name`, and returns the number of its messages.
fn count_frame(queues: &mut Queues, name: FileName, frame: &Frame) -> Result<u64, &'static str> {
    const UNKNOWN: &str = "a frame refers to an unknown queue";
    match (name, frame) {
        (FileName::Messages(_), Frame::Message(message)) => {
            for placement in &message.placements {
                let queue = queues.get_mut(&placement.queue).ok_or(UNKNOWN)?;
                if placement.position < queue.next_position {
                    return Err("the messages of a queue are out of order");
                }
                queue.next_position = placement.position + 1;
                queue.messages += 1;
            }
            Ok(message.placements.len() as u64)
        }
        (FileName::State, Frame::Keys(queue, _) | Frame::Tracking(queue, _)) => {
            queues.contains_key(queue).then_some(0).ok_or(UNKNOWN)
        }
        _ => Err(MISPLACED),
    }
}
