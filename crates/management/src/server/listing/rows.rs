//! Writes long lists field by field, so that a list is never held in memory as JSON values.
//!
//! A `RowSource` describes its items to a `FieldSink`. For a sorted list, `Listing::select_page`
//! first uses the `SortKeys` sink, which keeps only the values to sort by. `Listing::respond` then
//! writes the selected rows with `JsonWriter`: a page in one piece, and a whole list as a stream.
//! Fields that the sink does not want are never computed.
//!
//! A list uses memory for its items and, if sorted, for their sort keys. Sorting is slow, so it
//! runs on a blocking thread.

use super::{Listing, Selection, compare, field_at_path, select_paths};
use crate::error::Error;
use crate::limits::CHUNK_SIZE;
use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures::stream;
use serde::Serialize;
use serde_json::Value;
use std::cmp::Ordering;
use std::ops::Range;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Approximate size of a row as JSON.
const ROW_BYTES: usize = 384;
/// A task that yields on an idle thread is resumed within this time.
const IDLE_YIELD_MAX: Duration = Duration::from_micros(100);
/// Minimum pause after each chunk while other tasks need the thread. A list of 100,000 queues has
/// about 200 chunks.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// The pause as a multiple of the time spent waiting for the thread, which grows with the load. A
/// client that lists all queues repeatedly thus slows a CPU-bound node by at most 5%.
const BACKOFF_FACTOR: u32 = 10;
/// Maximum pause, so that a whole list arrives within seconds even from a busy node.
const BACKOFF_MAX: Duration = Duration::from_millis(50);

/// Receives the fields of rows.
pub(crate) trait FieldSink {
    /// Starts a row. `item` is the item's index in the slice being described.
    fn begin_row(&mut self, item: usize);

    /// Returns whether the sink uses the field `name`.
    fn wants(&self, name: &str) -> bool;

    /// Adds a field to the current row. `name` must not need JSON escaping.
    fn put<T: Serialize>(&mut self, name: &str, value: impl FnOnce() -> T);

    /// Adds all fields of a JSON object to the current row.
    fn put_all(&mut self, object: Value) {
        if let Value::Object(fields) = object {
            for (name, value) in fields {
                self.put(&name, || value);
            }
        }
    }
}

/// Produces the rows of a list.
pub(crate) trait RowSource: Send + Sync + 'static {
    /// The item from which a row is produced.
    type Item: Send + Sync + 'static;

    /// Writes the rows of at most `CHUNK_SIZE` items, skipping items that no longer exist.
    fn write_rows(&self, items: &[Self::Item], fields: &mut impl FieldSink);
}

/// Returns the remainder of `path` below the field `name`, or `None` if the path selects another
/// field. `a.b` denotes the field `b` within `a`. An empty remainder selects the whole field.
fn subpath<'a>(path: &'a str, name: &str) -> Option<&'a str> {
    let rest = path.strip_prefix(name)?;
    if rest.is_empty() {
        Some(rest)
    } else {
        rest.strip_prefix('.')
    }
}

fn is_on_any_path(paths: &[String], name: &str) -> bool {
    paths.iter().any(|path| subpath(path, name).is_some())
}

/// Serializes rows, and the text around them, as JSON.
#[derive(Default)]
pub(crate) struct JsonWriter {
    /// Paths of the requested fields. Empty means all fields.
    columns: Vec<String>,
    buffer: Vec<u8>,
    /// Number of rows written to the current list.
    rows: usize,
    /// Number of fields written to the current row, or `None` between rows.
    fields: Option<usize>,
}

impl JsonWriter {
    /// Returns the number of rows written to the current list.
    pub(crate) fn row_count(&self) -> usize {
        self.rows
    }

    /// Writes literal text between lists, and starts a new list.
    pub(crate) fn write_raw(&mut self, text: &str) {
        self.end_row();
        self.rows = 0;
        self.buffer.extend_from_slice(text.as_bytes());
    }

    /// Takes the output written since the previous call.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        self.end_row();
        std::mem::take(&mut self.buffer)
    }

    fn end_row(&mut self) {
        if self.fields.take().is_some() {
            self.buffer.push(b'}');
        }
    }

    fn write(&mut self, name: &str, value: &impl Serialize) {
        let before = self.buffer.len();
        if self.fields.is_some_and(|fields| fields > 0) {
            self.buffer.push(b',');
        }
        self.buffer.push(b'"');
        self.buffer.extend_from_slice(name.as_bytes());
        self.buffer.extend_from_slice(b"\":");
        match serde_json::to_writer(&mut self.buffer, value) {
            Ok(()) => self.fields = self.fields.map(|fields| fields + 1),
            // Serialization fails only for maps with non-string keys, which this crate does not
            // produce.
            Err(_) => self.buffer.truncate(before),
        }
    }
}

impl FieldSink for JsonWriter {
    fn begin_row(&mut self, _: usize) {
        self.end_row();
        if self.rows > 0 {
            self.buffer.push(b',');
        }
        self.buffer.push(b'{');
        self.rows += 1;
        self.fields = Some(0);
    }

    fn wants(&self, name: &str) -> bool {
        self.columns.is_empty() || is_on_any_path(&self.columns, name)
    }

    fn put<T: Serialize>(&mut self, name: &str, value: impl FnOnce() -> T) {
        let mut requested = self.columns.iter().filter_map(|path| subpath(path, name));
        if self.columns.is_empty() || requested.clone().any(str::is_empty) {
            self.write(name, &value());
        } else if let Some(first) = requested.next() {
            let paths = [first].into_iter().chain(requested);
            let paths: Vec<Vec<&str>> = paths.map(|path| path.split('.').collect()).collect();
            let value = serde_json::to_value(value()).unwrap_or_default();
            if value.is_object() {
                let value = select_paths(value, &paths);
                self.write(name, &value);
            }
        }
    }
}

/// Collects the sort keys of rows.
struct SortKeys {
    /// Paths of the fields to sort by.
    paths: Vec<String>,
    /// Number of items in the chunks before the current one.
    offset: usize,
    /// The item index of each row.
    items: Vec<usize>,
    /// The sort keys, one per path for each row.
    values: Vec<Value>,
}

impl SortKeys {
    fn keys_of(&self, row: usize) -> &[Value] {
        &self.values[row * self.paths.len()..][..self.paths.len()]
    }

    /// Returns the item indexes at positions `range` of the sorted list. Equal rows keep their
    /// order, which `reverse` also reverses.
    fn sorted(&self, reverse: bool, range: Range<usize>) -> Vec<usize> {
        let order = |a: &usize, b: &usize| {
            let pairs = self.keys_of(*a).iter().zip(self.keys_of(*b));
            let by_values = pairs.fold(Ordering::Equal, |order, (a, b)| {
                order.then_with(|| compare(a, b))
            });
            let order = by_values.then(a.cmp(b));
            if reverse { order.reverse() } else { order }
        };
        let mut rows: Vec<usize> = (0..self.items.len()).collect();
        // Rows outside the range need not be sorted.
        if range.end < rows.len() {
            rows.select_nth_unstable_by(range.end, order);
            rows.truncate(range.end);
        }
        if range.start < rows.len() {
            rows.select_nth_unstable_by(range.start, order);
        }
        let mut selected = rows.split_off(range.start);
        selected.sort_unstable_by(order);
        selected.into_iter().map(|row| self.items[row]).collect()
    }
}

impl FieldSink for SortKeys {
    fn begin_row(&mut self, item: usize) {
        self.items.push(self.offset + item);
        let values = self.values.len() + self.paths.len();
        self.values.resize(values, Value::Null);
    }

    fn wants(&self, name: &str) -> bool {
        is_on_any_path(&self.paths, name)
    }

    fn put<T: Serialize>(&mut self, name: &str, value: impl FnOnce() -> T) {
        if !self.wants(name) {
            return;
        }
        let value = serde_json::to_value(value()).unwrap_or_default();
        let row = self.values.len() - self.paths.len();
        for (path, key) in self.paths.iter().zip(&mut self.values[row..]) {
            match subpath(path, name) {
                Some("") => key.clone_from(&value),
                Some(path) => key.clone_from(field_at_path(&value, path)),
                None => {}
            }
        }
    }
}

impl Listing {
    /// Sorts and paginates the selected items. When sorting, items that no longer exist are
    /// dropped.
    pub(crate) async fn select_page<R: RowSource>(
        &self,
        rows: &R,
        selection: Selection<R::Item>,
    ) -> Result<Selection<R::Item>, Error> {
        if self.sort.is_empty() {
            return self.page_in_order(selection);
        }
        let mut keys = SortKeys {
            paths: self.sort.clone(),
            offset: 0,
            items: Vec::with_capacity(selection.items.len()),
            values: Vec::with_capacity(selection.items.len() * self.sort.len()),
        };
        for chunk in selection.items.chunks(CHUNK_SIZE) {
            rows.write_rows(chunk, &mut keys);
            keys.offset += chunk.len();
            tokio::task::yield_now().await;
        }
        let (reverse, range) = (self.reverse, self.page_range(keys.items.len())?);
        let order = run_blocking(move || keys.sorted(reverse, range)).await;
        let mut items: Vec<_> = selection.items.into_iter().map(Some).collect();
        let selected = order.into_iter().filter_map(|item| items[item].take());
        Ok(Selection {
            items: selected.collect(),
            ..selection
        })
    }

    /// Builds the response: a page in one piece, or a whole list as a stream.
    pub(crate) fn respond<R: RowSource>(&self, rows: R, selected: Selection<R::Item>) -> Response {
        let mut text = JsonWriter {
            columns: self.columns.clone(),
            ..JsonWriter::default()
        };
        let Some(page) = &self.page else {
            return streamed_response(|chunks| async move {
                text.write_raw("[");
                chunks.send_rows(&rows, selected.items, &mut text).await?;
                text.write_raw("]");
                chunks.send(&mut text).await
            });
        };
        rows.write_rows(&selected.items, &mut text);
        let mut body = page
            .counts_json(&selected, text.row_count())
            .to_string()
            .into_bytes();
        // Remove the closing brace to append one more field.
        body.pop();
        body.extend_from_slice(b",\"items\":[");
        body.extend(text.take());
        body.extend_from_slice(b"]}");
        raw_json_response(body)
    }
}

/// Builds a response from a body that is already JSON.
pub(crate) fn raw_json_response(text: impl Into<Body>) -> Response {
    let headers = [(header::CONTENT_TYPE, "application/json")];
    (headers, text.into()).into_response()
}

/// Runs slow work on a blocking thread, so that it does not stall other tasks.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down and will drop this task.
        Err(_) => std::future::pending().await,
    }
}

/// The client has disconnected.
pub(crate) struct ClientDisconnected;

/// Sends the chunks of a streamed response.
pub(crate) struct ChunkSender(mpsc::Sender<Vec<u8>>);

impl ChunkSender {
    /// Sends the buffered output, after yielding to other tasks and backing off if the node is
    /// busy.
    pub(crate) async fn send(&self, text: &mut JsonWriter) -> Result<(), ClientDisconnected> {
        if let Some(waited) = wait_for_other_tasks().await {
            let pause = (waited * BACKOFF_FACTOR).clamp(BACKOFF_MIN, BACKOFF_MAX);
            tokio::time::sleep(pause).await;
        }
        self.0
            .send(text.take())
            .await
            .map_err(|_| ClientDisconnected)
    }

    /// Writes and sends the rows of all `items`, a chunk at a time.
    pub(crate) async fn send_rows<R: RowSource>(
        &self,
        rows: &R,
        items: Vec<R::Item>,
        text: &mut JsonWriter,
    ) -> Result<(), ClientDisconnected> {
        let mut items = items.into_iter();
        loop {
            let chunk: Vec<_> = items.by_ref().take(CHUNK_SIZE).collect();
            if chunk.is_empty() {
                return Ok(());
            }
            text.buffer.reserve(chunk.len() * ROW_BYTES);
            rows.write_rows(&chunk, text);
            self.send(text).await?;
        }
    }
}

/// Yields to the thread's other tasks. Returns how long one turn of theirs takes, if they keep it busy.
async fn wait_for_other_tasks() -> Option<Duration> {
    // The first wait includes the response's own connection, which writes the previous chunk.
    time_other_tasks().await?;
    time_other_tasks().await
}

/// Yields twice, because tokio reverses the order of the yielding tasks in each round.
async fn time_other_tasks() -> Option<Duration> {
    let mut longest = Duration::ZERO;
    for _ in 0..2 {
        let yielded_at = Instant::now();
        tokio::task::yield_now().await;
        longest = longest.max(yielded_at.elapsed());
    }
    (longest > IDLE_YIELD_MAX).then_some(longest)
}

/// Builds a streamed JSON response. It needs no memory for the whole body, and does not keep a
/// thread from message traffic while it is written.
pub(crate) fn streamed_response<F>(write: impl FnOnce(ChunkSender) -> F) -> Response
where
    F: Future<Output = Result<(), ClientDisconnected>> + Send + 'static,
{
    let (sender, mut chunks) = mpsc::channel(1);
    let writing = write(ChunkSender(sender));
    tokio::spawn(async move {
        // A disconnected client needs no cleanup.
        let (Ok(()) | Err(ClientDisconnected)) = writing.await;
    });
    let chunks = stream::poll_fn(move |context| {
        let chunk = chunks.poll_recv(context);
        chunk.map(|chunk| chunk.map(Ok::<_, !>))
    });
    raw_json_response(Body::from_stream(chunks))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::extract::QueryParams;
    use serde_json::json;

    /// A row source over JSON values. Null represents a deleted item.
    struct Values;

    impl RowSource for Values {
        type Item = Value;

        fn write_rows(&self, items: &[Value], fields: &mut impl FieldSink) {
            for (item, value) in items.iter().enumerate() {
                if !value.is_null() {
                    fields.begin_row(item);
                    fields.put_all(value.clone());
                }
            }
        }
    }

    fn items(count: usize) -> Vec<Value> {
        let item_at = |n: usize| json!({"name": format!("q{n}"), "messages": n * 7 % 5, "stats": {"ack": n % 3, "rates": {"ack": 0.5}}, "state": "running"});
        (0..count).map(item_at).collect()
    }

    async fn render_listing(listing: &Listing, items: Vec<Value>) -> Result<Value, Error> {
        let mut selection = Selection::default();
        for item in items {
            let is_match = listing.matches_name(item["name"].as_str().unwrap_or_default());
            selection.add(item, is_match);
        }
        let selected = listing.select_page(&Values, selection).await?;
        let body = listing.respond(Values, selected).into_body();
        let bytes = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        Ok(serde_json::from_slice(&bytes).unwrap())
    }

    #[tokio::test]
    async fn streamed_listing_matches_in_memory_listing() {
        for query in [
            "",
            "columns=name",
            "columns=stats.ack,name,stats.rates",
            "columns=stats,stats.ack,state.x,none,nam",
            "sort=messages",
            "sort=stats.ack,messages&sort_reverse=true&columns=name",
            "sort=none&sort_reverse=true",
            "page=1&page_size=7",
            "page=3&page_size=7&sort=messages",
            "page=2&page_size=7&sort=messages&sort_reverse=true&columns=name,messages",
            "page=172&page_size=7&sort=stats.ack",
            "page=1&page_size=3&name=9&sort=name",
            "page=1&page_size=500&name=none&sort=name",
            "page=999",
            "page=999&sort=name",
        ] {
            let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
            let listing =
                Listing::new(&QueryParams::from_pairs(&pairs.collect::<Vec<_>>())).unwrap();
            // More than two chunks, with a partial last page.
            let items = items(2 * CHUNK_SIZE + 177);
            let expected = listing.apply(items.clone());
            assert_eq!(render_listing(&listing, items).await, expected, "{query}");
        }
    }

    #[tokio::test]
    async fn deleted_items_are_omitted() {
        let mut items = items(9);
        items[4] = Value::Null;
        let sorted = Listing::new(&QueryParams::from_pairs(&[
            ("sort", "name"),
            ("columns", "name"),
        ]));
        let whole = Listing::new(&QueryParams::from_pairs(&[("columns", "name")]));
        let names = [0, 1, 2, 3, 5, 6, 7, 8].map(|n| json!({"name": format!("q{n}")}));
        for listing in [sorted.unwrap(), whole.unwrap()] {
            let response = render_listing(&listing, items.clone()).await.unwrap();
            assert_eq!(response, json!(names));
        }
    }

    /// Returns the simulated time for a list of ten chunks, each of which takes 1 ms to write.
    async fn time_list() -> Duration {
        let start = Instant::now();
        let response = streamed_response(|chunks| async move {
            let (items, mut text) = (items(10 * CHUNK_SIZE), JsonWriter::default());
            chunks.send_rows(&Values, items, &mut text).await
        });
        let mut chunks = response.into_body().into_data_stream();
        while futures::StreamExt::next(&mut chunks).await.is_some() {
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        start.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn list_pauses_for_other_tasks_but_not_for_its_own_connection() {
        assert_eq!(time_list().await, Duration::from_millis(10));
        tokio::spawn(async {
            loop {
                tokio::time::advance(2 * IDLE_YIELD_MAX).await;
            }
        });
        assert!(time_list().await > 8 * BACKOFF_MIN);
    }

    #[test]
    fn unrequested_fields_are_not_computed() {
        let mut text = JsonWriter {
            columns: vec!["a".into()],
            ..JsonWriter::default()
        };
        text.begin_row(0);
        text.put("a", || 1);
        text.put("ab", || -> u8 {
            panic!("an unrequested field was computed")
        });
        assert_eq!(text.take(), b"{\"a\":1}");
    }
}
