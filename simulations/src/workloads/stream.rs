//! The stream workload: a named publisher appends to a private stream through changing nodes and
//! repeats earlier entries, while a reader on another node follows from a random offset. The client
//! also stores offsets and truncates. It calls the node's stream API, which all protocols share.
//! In a run with AMQP 1.0 clients, it also drains the stream over a link.

use super::WorkloadContext;
use crate::cluster::node_task::run_on;
use crate::invariants::{StreamModel, StreamReading};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use warren_amqp091::OwnedTable;
use warren_model::QueueRef;
use warren_model::stream::{Amqp10Entry, StreamStart};
use warren_node::Node;
use warren_node::streams::{ChunkLimits, StreamAppend, StreamSession, into_chunks};

/// The name of the publisher and of the stored offset.
const REFERENCE: &[u8] = b"client";
/// How far before the end a reader usually starts, at most.
const READ_BACK_MAX: u64 = 40;
/// Cuts chunks into single entries.
const ONE_ENTRY: ChunkLimits = ChunkLimits {
    bytes_max: 0,
    ..ChunkLimits::NONE
};

pub(super) async fn run(ctx: &mut WorkloadContext) {
    let name: Arc<str> = format!("s.{}", ctx.host).into();
    let mut arguments = OwnedTable::new();
    arguments.put("x-queue-type", "stream");
    loop {
        let Some(mut client) = ctx.connect().await else {
            return;
        };
        if client.declare_with(&name, &arguments).await.is_ok() {
            let _ = client.close().await;
            break;
        }
    }
    let mut model = StreamModel::default();
    while !ctx.oracle.is_stopping() {
        match ctx.below(20) {
            0 => truncate(ctx, &name, &mut model).await,
            1..3 => store_offset(ctx, &name, &mut model).await,
            3..9 if ctx.uses_amqp10() => _ = drain_over_link(ctx, &name, &model).await,
            _ => {
                let from = model.confirmed - below(ctx, model.confirmed.min(READ_BACK_MAX) + 1);
                append_and_read(ctx, &name, &mut model, None, from).await;
            }
        }
        ctx.think().await;
    }
    // All faults have ended. If the whole stream cannot be read, the run reports a hang. Each node
    // reads from its own replica, so one intact replica must not be enough.
    for node in ctx.cluster.client_nodes() {
        while !append_and_read(ctx, &name, &mut model, Some(node), 0).await {
            ctx.think().await;
        }
    }
}

/// Appends a few entries while a reader waits for them, on a random node unless `reader` names one.
/// Returns whether the reader got them.
pub(super) async fn append_and_read(
    ctx: &mut WorkloadContext,
    name: &Arc<str>,
    model: &mut StreamModel,
    reader: Option<usize>,
    from: u64,
) -> bool {
    let confirmed = model.confirmed;
    let (first, end) = (
        confirmed.saturating_sub(below(ctx, 3)),
        confirmed + 1 + below(ctx, 8),
    );
    model.sent = model.sent.max(end);
    let (writer, reader) = (
        running_node(ctx),
        reader.unwrap_or_else(|| running_node(ctx)),
    );
    let (to_write, to_read) = (name.clone(), name.clone());
    let (appended, reading) = futures::join!(
        run_on(&ctx.cluster, writer, move |node| append(
            node,
            &to_write,
            first..end
        )),
        run_on(&ctx.cluster, reader, move |node| read(
            open(&node, &to_read),
            from..end
        )),
    );
    let outcome = (appended.is_some(), reading.is_some());
    let event = format_args!("'{name}': append {first}..{end} and read from {from}: {outcome:?}");
    ctx.oracle.record(&ctx.host, event);
    if appended.is_some() {
        model.confirmed = end;
    }
    let Some(reading) = reading else {
        return false;
    };
    let verdict = model
        .check(confirmed, &reading)
        .map_err(|error| format!("'{name}': {error}"));
    ctx.oracle.report_if_failed(StreamModel::NAME, verdict);
    true
}

/// Reads one message per drain, until a drain finds none. The entries have no properties, so a filter
/// selects all of them or none.
async fn drain_over_link(ctx: &mut WorkloadContext, name: &str, model: &StreamModel) -> Option<()> {
    let mut due = model.confirmed - below(ctx, model.confirmed.min(READ_BACK_MAX) + 1);
    let (client, is_selected) = (ctx.connect().await?, ctx.below(4) > 0);
    let mut client = ctx.pick_protocol(client).await.ok()?;
    client.select_from_stream(due, if is_selected { "n IS NULL" } else { "n = 1" })?;
    let verdict = loop {
        let got = client.get(name, false).await.ok()?;
        match got.map(|got| number_of(&got.message.body)) {
            Some(Some(number)) if is_selected && model.may_follow(due, number) => due = number + 1,
            None if !is_selected || due.max(model.truncated) >= model.confirmed => break Ok(()),
            got => break Err(format!("'{name}': a drain at offset {due} got {got:?}")),
        }
    };
    ctx.oracle
        .record(&ctx.host, format_args!("'{name}': drained up to {due}"));
    ctx.oracle.report_if_failed(StreamModel::NAME, verdict);
    client.close().await.ok()
}

pub(super) async fn store_offset(
    ctx: &mut WorkloadContext,
    name: &Arc<str>,
    model: &mut StreamModel,
) {
    let (offset, node, name) = (below(ctx, 1 << 30), running_node(ctx), name.clone());
    let stored = run_on(&ctx.cluster, node, move |node| {
        let opened = open(&node, &name);
        async move {
            let (session, stream) = opened?;
            session.store_offset(stream, REFERENCE, offset).await.ok()
        }
    });
    match stored.await {
        Some(()) => model.stored = Some(offset),
        None => drop(model.maybe_stored.insert(offset)),
    }
}

/// Removes little, so that a returning replica still has most of the stream.
pub(super) async fn truncate(ctx: &mut WorkloadContext, name: &Arc<str>, model: &mut StreamModel) {
    let (before, node) = (below(ctx, model.confirmed / 8 + 1), running_node(ctx));
    model.truncated = model.truncated.max(before);
    let name = name.clone();
    let truncated = run_on(&ctx.cluster, node, move |node| {
        let opened = open(&node, &name);
        async move {
            let (session, stream) = opened?;
            session.truncate(stream, before).await.ok()
        }
    });
    truncated.await;
}

pub(super) fn open(node: &Node, name: &str) -> Option<(StreamSession, QueueRef)> {
    let stream = node.streams().find("/", name).ok()?;
    Some((node.streams().session(), stream))
}

/// Appends once the node has its lease, as the protocols do. A process on a stale volume never gets one.
/// Its incarnation may be used again, and its batches would make those of that process look like repeats.
pub(super) fn append(
    node: Arc<Node>,
    name: &str,
    numbers: Range<u64>,
) -> impl Future<Output = Option<()>> + use<> {
    let (opened, mut entries) = (open(&node, name), StreamAppend::default());
    for number in numbers {
        entries.push(&Amqp10Entry {
            data: &contents(number),
            publisher: Some((REFERENCE, number)),
            ..Amqp10Entry::default()
        });
    }
    async move {
        let (session, stream) = opened?;
        node.metadata()
            .wait_routable(Duration::MAX)
            .await
            .then_some(())?;
        let refused = session.append(stream, entries).await.ok()?;
        refused.is_empty().then_some(())
    }
}

async fn read(
    opened: Option<(StreamSession, QueueRef)>,
    offsets: Range<u64>,
) -> Option<StreamReading> {
    let (session, stream) = opened?;
    let subscribed = session.subscribe(stream, StreamStart::Offset(offsets.start), None);
    let mut reader = subscribed.await.ok()?;
    // Two readers of chunks follow each other, so that the node shares its results.
    let mut ahead = None;
    if offsets.end.is_multiple_of(2) {
        reader.read_chunks();
        let subscribed = session.subscribe(stream, StreamStart::Offset(offsets.start), None);
        ahead.insert(subscribed.await.ok()?).read_chunks();
    }
    let (stats, sequence, stored) = futures::try_join!(
        session.stats(stream),
        session.publisher_sequence(stream, REFERENCE),
        session.stored_offset(stream, REFERENCE),
    )
    .ok()?;
    let mut entries = Vec::new();
    while reader.next_offset() < offsets.end {
        if let Some(ahead) = &mut ahead
            && ahead.next_offset() <= reader.next_offset()
        {
            ahead.next(64 << 10).await.ok()?;
        }
        let mut chunks = into_chunks(reader.next(64 << 10).await.ok()?);
        while let Some(chunk) = chunks.take(ONE_ENTRY) {
            // In a chunk, an entry follows its length.
            entries.push((chunk.first_offset, chunk.data.get(4..).and_then(number_of)));
        }
    }
    Some(StreamReading {
        from: offsets.start,
        next_offset: stats.next_offset,
        sequence,
        stored,
        entries,
    })
}

fn contents(number: u64) -> Vec<u8> {
    number
        .to_be_bytes()
        .repeat(20 + (number * 37 % 150) as usize)
}

/// Returns the number of an entry, if it is intact.
fn number_of(data: &[u8]) -> Option<u64> {
    let number = u64::from_be_bytes(*data.first_chunk()?);
    (data == contents(number)).then_some(number)
}

/// Picks a node that is running, if there is one, because a task for any other only times out.
pub(super) fn running_node(ctx: &mut WorkloadContext) -> usize {
    let mut nodes: Vec<usize> = ctx.oracle.running().iter().map(|(node, _)| *node).collect();
    nodes.extend(nodes.is_empty().then_some(0));
    *ctx.pick(&nodes)
}

fn below(ctx: &mut WorkloadContext, end: u64) -> u64 {
    ctx.below(end as usize) as u64
}
