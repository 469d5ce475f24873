//! Reads the messages that a binding receives from a history queue.
//!
//! Cost: a long history is read once to find its start and its size, and then page by page for each
//! binding. A round therefore holds a few pages in memory, however long the history is.

use super::super::browse::execute;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;
use warren_model::{QueueId, QueueRef};
use warren_node_core::cluster::wire::{
    BrowseCursor, BrowsedMessage, MessageSet, QueueOperation, QueueResponse,
};
use warren_node_core::publish::PublishHandles;

/// The record bytes of a recent history that a round replays. The history queue limits only bodies,
/// and properties can be large too.
const RECENT_BYTES_MAX: u64 = 128 << 20;

/// The messages to replay. They do not change during a round.
pub(super) struct HistoryReader {
    queue: QueueRef,
    source: Source,
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

enum Source {
    Loaded(Vec<BrowsedMessage>),
    /// The messages that follow a cursor, or all messages of the queue.
    Paged(Option<BrowseCursor>),
}

impl HistoryReader {
    /// Finds the last `length` messages of a history queue, and keeps them if one page holds them.
    pub(super) async fn recent(
        handles: &Arc<PublishHandles>,
        queue: QueueRef,
        length: u32,
    ) -> Option<Self> {
        let (mut sizes, mut bytes) = (VecDeque::new(), 0);
        let (mut start, mut after, mut only_page) = (None, None, Some(Vec::new()));
        loop {
            let page = read_page(handles, queue, after).await?;
            let Some(last) = page.last().map(|message| message.cursor) else {
                break;
            };
            for message in &page {
                sizes.push_back((message.cursor, message.record.len() as u64));
                bytes += message.record.len() as u64;
            }
            only_page = after.replace(last).is_none().then_some(page);
            // The queue may be behind in dropping its oldest messages.
            while (sizes.len() > length as usize || bytes > RECENT_BYTES_MAX)
                && let Some((cursor, size)) = sizes.pop_front()
            {
                (start, bytes) = (Some(cursor), bytes - size);
            }
        }
        let source = match only_page {
            Some(mut page) => Source::Loaded(page.split_off(page.len() - sizes.len())),
            None => Source::Paged(start),
        };
        Some(Self {
            queue,
            source,
            messages: sizes.len() as u64,
            bytes,
        })
    }

    /// Reads the last message with a routing key, if there is one.
    pub(super) async fn last_value(
        handles: &Arc<PublishHandles>,
        queue: QueueRef,
        routing_key: Vec<u8>,
    ) -> Option<Self> {
        let messages = read(handles, queue, QueueOperation::LastValue { routing_key }).await?;
        Some(Self {
            queue,
            messages: messages.len() as u64,
            bytes: messages
                .iter()
                .map(|message| message.record.len() as u64)
                .sum(),
            source: Source::Loaded(messages),
        })
    }

    /// Returns the page that follows `previous`, and advances that cursor. It starts as `None`. An
    /// empty page marks the end, and `None` a failed read.
    pub(super) async fn next_page(
        &self,
        handles: &Arc<PublishHandles>,
        previous: &mut Option<BrowseCursor>,
    ) -> Option<Cow<'_, [BrowsedMessage]>> {
        let page = match &self.source {
            Source::Loaded(_) if previous.is_some() => Cow::Owned(Vec::new()),
            Source::Loaded(messages) => Cow::Borrowed(&messages[..]),
            Source::Paged(start) => {
                Cow::Owned(read_page(handles, self.queue, previous.or(*start)).await?)
            }
        };
        *previous = page.last().map(|message| message.cursor).or(*previous);
        Some(page)
    }
}

/// Returns whether the messages that a history queue holds now can all be read.
pub(super) async fn is_readable(handles: &Arc<PublishHandles>, id: QueueId) -> bool {
    let location = {
        let table = handles.cluster.metadata().table().read();
        table.queue_by_id(id).map(|view| view.place)
    };
    let Some(location) = location else {
        return false;
    };
    let (mut after, mut end) = (None, u64::MAX);
    loop {
        let browse = QueueOperation::Browse {
            set: MessageSet::Ready,
            after,
            before: end,
            count: u32::MAX,
        };
        let response = execute(handles, QueueRef { id, location }, browse).await;
        let Ok(QueueResponse::Browsed { messages, next }) = response else {
            return false;
        };
        let Some(last) = messages.last() else {
            return true;
        };
        // Publishers are running, so the queue has no fixed end.
        (after, end) = (Some(last.cursor), end.min(next));
    }
}

async fn read_page(
    handles: &Arc<PublishHandles>,
    queue: QueueRef,
    after: Option<BrowseCursor>,
) -> Option<Vec<BrowsedMessage>> {
    let browse = QueueOperation::Browse {
        set: MessageSet::Ready,
        after,
        before: u64::MAX,
        count: u32::MAX,
    };
    read(handles, queue, browse).await
}

async fn read(
    handles: &Arc<PublishHandles>,
    queue: QueueRef,
    operation: QueueOperation,
) -> Option<Vec<BrowsedMessage>> {
    let QueueResponse::Browsed { messages, .. } = execute(handles, queue, operation).await.ok()?
    else {
        return None;
    };
    Some(messages)
}
