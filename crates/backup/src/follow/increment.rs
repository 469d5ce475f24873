//! [`Increment`], which checks one response and turns it into the bytes that a chain stores.

use super::followed_queue::FollowedQueue;
use super::follower::{Follower, InstantSummary, Received};
use super::text_patch;
use crate::{
    BackupHeader, Change, Edit, Frame, FrameDecoder, InstantInfo, MessageFrame, MissingQueue,
    QueueNumber,
};
use std::collections::BTreeSet;

const DELETED_PER_FRAME: usize = 65_536;

/// Why a response yields no instant.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FollowError {
    /// The node has aborted the backup.
    #[error("{0}")]
    Failed(String),
    /// The next request will ask for the queues concerned.
    #[error("removed messages have returned, as after a recovery; their queues are copied again")]
    Diverged,
    /// The response is from the cluster with this id.
    #[error("the address now belongs to another cluster, with the id {0}; use a new destination")]
    OtherCluster(String),
    /// The node has sent an ordinary backup.
    #[error("a continuous backup needs feature level 12; upgrade all nodes")]
    Unsupported,
    /// The response is damaged or truncated.
    #[error("the node's response is not a valid backup: {0}")]
    Invalid(String),
}

/// The start of an instant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InstantHeader {
    /// The cluster's id, which consists of ASCII letters and digits.
    pub cluster_id: String,
    /// The cluster's time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The number of messages in the response.
    pub expected_messages: u64,
}

/// A response that is being received. It must not be used after an error.
pub struct Increment<'a> {
    follower: &'a mut Follower,
    decoder: FrameDecoder,
    stage: Stage,
    header: Option<InstantHeader>,
    received: Received,
    listed: BTreeSet<QueueNumber>,
    has_diverged: bool,
    messages: u64,
}

/// The frames that come next.
enum Stage {
    Begin,
    Instant(BackupHeader),
    State,
    Messages,
    Ended,
}

impl Follower {
    /// Starts to receive the response to [`Self::request`].
    pub fn receive(&mut self) -> Increment<'_> {
        Increment {
            follower: self,
            decoder: FrameDecoder::default(),
            stage: Stage::Begin,
            header: None,
            received: Received::default(),
            listed: BTreeSet::new(),
            has_diverged: false,
            messages: 0,
        }
    }
}

impl Increment<'_> {
    /// Returns the header, which is known before the first byte is to be stored.
    pub fn header(&self) -> Option<&InstantHeader> {
        self.header.as_ref()
    }

    /// Returns the number of messages so far.
    pub fn messages(&self) -> u64 {
        self.messages
    }

    /// Returns the queues that could not be read. All are known before the first message.
    pub fn missing(&self) -> impl Iterator<Item = &MissingQueue> {
        self.received.missing.values()
    }

    /// Takes the next bytes of the response, and appends the bytes to store to `out`.
    pub fn push(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), FollowError> {
        self.decoder.push(bytes);
        while let Some(frame) = self.decoder.next_frame().map_err(invalid)? {
            self.handle(frame, out)?;
        }
        Ok(())
    }

    /// Checks that the response is complete.
    pub fn finish(mut self) -> Result<Received, FollowError> {
        if !matches!(self.stage, Stage::Ended) {
            return Err(invalid("it ended early"));
        }
        let Received {
            summary,
            queues: changed,
            missing,
            ..
        } = &mut self.received;
        let earlier = self.follower.queues.iter();
        let unchanged = earlier.filter(|(number, _)| !changed.contains_key(number));
        let unchanged = unchanged.map(|(_, queue)| queue);
        for queue in unchanged.chain(changed.values().flatten()) {
            summary.queues += 1;
            summary.messages = summary.messages.saturating_add(queue.messages());
            summary.live_bytes = summary.live_bytes.saturating_add(queue.bytes());
        }
        summary.missing = missing.values().cloned().collect();
        Ok(self.received)
    }

    fn handle(&mut self, frame: Frame, out: &mut Vec<u8>) -> Result<(), FollowError> {
        match (&self.stage, frame) {
            (_, Frame::Heartbeat) => {}
            (_, Frame::Failed { reason, .. }) => return Err(FollowError::Failed(reason)),
            (Stage::Begin, Frame::Begin(header)) => self.stage = Stage::Instant(header),
            (Stage::Instant(header), Frame::Change(Change::Instant(info))) => {
                self.begin(header.clone(), info, out)?;
            }
            (Stage::Instant(_), _) => return Err(FollowError::Unsupported),
            (Stage::State, frame) => self.handle_state(frame, out)?,
            (Stage::Messages, frame @ Frame::Section(_)) => frame.encode(out),
            (Stage::Messages, Frame::Message(message)) => {
                self.note_message(&message)?;
                Frame::Message(message).encode(out);
            }
            (Stage::Messages, frame @ Frame::End { messages }) if messages == self.messages => {
                self.stage = Stage::Ended;
                frame.encode(out);
            }
            (Stage::Messages, Frame::End { .. }) => return Err(invalid("messages are missing")),
            (Stage::Begin | Stage::Messages | Stage::Ended, _) => return Err(misplaced()),
        }
        Ok(())
    }

    fn begin(
        &mut self,
        header: BackupHeader,
        info: InstantInfo,
        out: &mut Vec<u8>,
    ) -> Result<(), FollowError> {
        let cluster_id = info.checkpoint.cluster_id.clone();
        // The id becomes part of a path.
        if cluster_id.is_empty() || !cluster_id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(invalid("the cluster's id is malformed"));
        }
        let expected = self.follower.cluster_id.as_ref();
        if expected.is_some_and(|expected| *expected != cluster_id) {
            return Err(FollowError::OtherCluster(cluster_id));
        }
        self.header = Some(InstantHeader {
            cluster_id: cluster_id.clone(),
            time_ms: header.created_ms,
            expected_messages: header.expected_messages,
        });
        self.received.summary = InstantSummary {
            cluster_id,
            time_ms: header.created_ms,
            copy_ms: info.copy_ms,
            ..InstantSummary::default()
        };
        self.received.checkpoint = info.checkpoint;
        self.received.definitions = info.has_definitions.then(Vec::new);
        self.stage = Stage::State;
        Frame::Begin(header).encode(out);
        Ok(())
    }

    fn handle_state(&mut self, frame: Frame, out: &mut Vec<u8>) -> Result<(), FollowError> {
        match (&frame, &mut self.received.definitions) {
            (Frame::Definitions(piece), Some(text)) => text.extend_from_slice(piece),
            (Frame::Change(Change::Listed(numbers)), Some(_)) => self.listed.extend(numbers),
            (Frame::Missing(number, queue), Some(_)) => self.keep_stale(*number, queue, out),
            (Frame::Queue(info), _) => {
                let mut queue = self.queue(info.number).cloned().unwrap_or_default();
                queue.describe(info);
                self.received.queues.insert(info.number, Some(queue));
                frame.encode(out);
            }
            (Frame::Change(Change::Edits(number, edits)), _) => {
                self.apply(*number, edits)?;
                frame.encode(out);
            }
            (Frame::Change(Change::StateEnd), _) => {
                // All queues have been compared by now, so one more request repairs them all.
                if self.has_diverged {
                    return Err(FollowError::Diverged);
                }
                self.store_definitions(out);
                self.stage = Stage::Messages;
                frame.encode(out);
            }
            _ => return Err(misplaced()),
        }
        Ok(())
    }

    /// Returns a queue to change. The follower's own stays as it is until the commit.
    fn queue(&mut self, number: QueueNumber) -> Option<&mut FollowedQueue> {
        let earlier = || self.follower.queues.get(&number).cloned();
        let changed = self.received.queues.entry(number);
        changed.or_insert_with(earlier).as_mut()
    }

    fn apply(&mut self, number: QueueNumber, edits: &[Edit]) -> Result<(), FollowError> {
        let queue = self.queue(number).ok_or_else(misplaced)?;
        if !edits.iter().all(|edit| queue.apply(edit)) {
            self.has_diverged = true;
            self.follower.on_divergence(number);
        }
        Ok(())
    }

    /// Dates the contents that the chain has of a missing queue. It is stored only when it goes missing.
    fn keep_stale(&mut self, number: QueueNumber, queue: &MissingQueue, out: &mut Vec<u8>) {
        let (follower, mut queue) = (&*self.follower, queue.clone());
        let earlier = follower.missing.get(&number);
        queue.as_of_ms = match follower.queues.get(&number) {
            Some(known) if known.is_same_as(&queue) => {
                let last_ms = follower.last.as_ref().map(|(_, time_ms)| *time_ms);
                earlier.map_or(last_ms, |earlier| earlier.as_of_ms)
            }
            Some(_) => {
                self.received.queues.insert(number, None);
                Frame::Change(Change::Deleted(vec![number])).encode(out);
                None
            }
            None => None,
        };
        if earlier != Some(&queue) {
            Frame::Missing(number, queue.clone()).encode(out);
        }
        self.received.missing.insert(number, queue);
    }

    /// Stores how the definitions and the list of queues have changed, if they were sent.
    fn store_definitions(&mut self, out: &mut Vec<u8>) {
        let (Some(text), follower) = (&self.received.definitions, &*self.follower) else {
            return;
        };
        if *text != follower.definitions {
            text_patch::diff(&follower.definitions, text, &mut |frame| frame.encode(out));
        }
        let known = follower.queues.keys().chain(follower.missing.keys());
        let deleted = Vec::from_iter(known.copied().filter(|known| !self.listed.contains(known)));
        for numbers in deleted.chunks(DELETED_PER_FRAME) {
            Frame::Change(Change::Deleted(numbers.to_vec())).encode(out);
        }
        let deleted = deleted.into_iter().map(|number| (number, None));
        self.received.queues.extend(deleted);
    }

    fn note_message(&mut self, message: &MessageFrame) -> Result<(), FollowError> {
        for placement in &message.placements {
            let queue = self.queue(placement.queue).ok_or_else(misplaced)?;
            if !queue.receive(placement.position, message) {
                return Err(misplaced());
            }
            self.messages += 1;
        }
        Ok(())
    }
}

fn invalid(cause: impl ToString) -> FollowError {
    FollowError::Invalid(cause.to_string())
}

fn misplaced() -> FollowError {
    invalid("a frame is out of place")
}
