//! Rows of lists that may be long, described field by field, so that no list is ever in memory as values.
//!
//! Flow: a list's source ([`RowSource`]) describes its items to whoever takes their fields ([`FieldSink`]).
//! If they are to be sorted, that is [`SortKeys`] first, which keeps what they are sorted by
//! ([`Listing::select_page`]); then [`JsonWriter`] writes the rows that are shown, a page at once and a whole
//! list while it is sent ([`Listing::respond`]). A value that nobody wants is not made.
//! Cost: a list takes memory for its items, and a sorted one for the values that it is sorted by.
//! Sorting takes long, so it is done on a thread that serves nobody.

use super::{Listing, Selection, compare, field_at_path, select_paths};
use crate::CHUNK_SIZE;
use crate::error::Error;
use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures::stream;
use serde::Serialize;
use serde_json::Value;
use std::cmp::Ordering;
use std::convert::Infallible;
use std::ops::Range;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// About what a row takes as text.
const ROW_BYTES: usize = 384;
/// A thread that nobody else wants comes back within this.
const IDLE_YIELD_MAX: Duration = Duration::from_micros(100);
/// How long an answer rests after a piece, at least, while others want the thread: a list of 100,000 queues takes some 200 pieces.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// And how many times as long as it had to wait for the thread, which is longer the more there is to do: whoever asks for all queues again and again
/// slows a node that has no processor time to spare by a twentieth at most.
const BACKOFF_FACTOR: u32 = 10;
/// No longer than this: a whole list comes within seconds, however busy the node is.
const BACKOFF_MAX: Duration = Duration::from_millis(50);

/// Takes the fields of rows.
pub(crate) trait FieldSink {
    /// Begins the row of an item, by its place among those that are described.
    fn begin_row(&mut self, item: usize);

    /// Whether a field is of any use.
    fn wants(&self, name: &str) -> bool;

    /// A field of the row. Its name is one of ours, that needs no escaping.
    fn put<T: Serialize>(&mut self, name: &str, value: impl FnOnce() -> T);

    /// All fields of an object.
    fn put_all(&mut self, object: Value) {
        if let Value::Object(fields) = object {
            for (name, value) in fields {
                self.put(&name, || value);
            }
        }
    }
}

/// The source of a list's rows.
pub(crate) trait RowSource: Send + Sync + 'static {
    /// The item that a row is made of.
    type Item: Send + Sync + 'static;

    /// Describes items, [`CHUNK_SIZE`] at most, without those that are gone by now.
    fn write_rows(&self, items: &[Self::Item], fields: &mut impl FieldSink);
}

/// The part of a field that a path (`a.b` stands for the field `b` within `a`) asks for, as a path
/// within that; an empty one: all of it.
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

/// Rows as JSON, and what stands around them.
#[derive(Default)]
pub(crate) struct JsonWriter {
    /// Paths of the fields that are asked for; none: all of them.
    columns: Vec<String>,
    buffer: Vec<u8>,
    /// Rows of the list that is being written.
    rows: usize,
    /// Fields of the row that is being written; none between rows.
    fields: Option<usize>,
}

impl JsonWriter {
    /// Rows of the list so far.
    pub(crate) fn row_count(&self) -> usize {
        self.rows
    }

    /// Writes what stands between lists.
    pub(crate) fn write_raw(&mut self, text: &str) {
        self.end_row();
        self.rows = 0;
        self.buffer.extend_from_slice(text.as_bytes());
    }

    /// The text written since it was last taken.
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
            // It had keys that are no texts. None of ours has.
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

/// The sort keys of rows.
struct SortKeys {
    /// Paths of fields.
    paths: Vec<String>,
    /// So many items were described before those that are being described.
    offset: usize,
    /// The rows' items.
    items: Vec<usize>,
    /// For each row as many as there are paths.
    values: Vec<Value>,
}

impl SortKeys {
    fn keys_of(&self, row: usize) -> &[Value] {
        &self.values[row * self.paths.len()..][..self.paths.len()]
    }

    /// The items at these places of the sorted list. Equal ones stay in their order, or are turned round with all others.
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
        // How those before and after are sorted is nobody's business.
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
    /// The items that are shown, in the listing's order. Items that are gone are left out if it is
    /// sorted.
    pub(crate) async fn select_page<R: RowSource>(
        &self,
        rows: &R,
        mut selection: Selection<R::Item>,
    ) -> Result<Selection<R::Item>, Error> {
        if self.sort.is_empty() {
            if self.reverse {
                selection.items.reverse();
            }
            return self.paginate(selection);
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

    /// The answer: a page at once, a whole list while it is sent.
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
        // One more field, within the braces.
        body.pop();
        body.extend_from_slice(b",\"items\":[");
        body.extend(text.take());
        body.extend_from_slice(b"]}");
        raw_json_response(body)
    }
}

/// An answer that is JSON already.
pub(crate) fn raw_json_response(text: impl Into<Body>) -> Response {
    let headers = [(header::CONTENT_TYPE, "application/json")];
    (headers, text.into()).into_response()
}

/// Does what takes long where it holds up nobody.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The process ends, and this task with it.
        Err(_) => std::future::pending().await,
    }
}

/// The client does not listen any more.
pub(crate) struct ClientDisconnected;

/// Where the pieces of an answer go that is written while it is sent.
pub(crate) struct ChunkSender(mpsc::Sender<Vec<u8>>);

impl ChunkSender {
    /// Sends what is written, once others have had their turn.
    pub(crate) async fn send(&self, text: &mut JsonWriter) -> Result<(), ClientDisconnected> {
        let yielded_at = Instant::now();
        tokio::task::yield_now().await;
        let waited = yielded_at.elapsed();
        if waited > IDLE_YIELD_MAX {
            let pause = (waited * BACKOFF_FACTOR).clamp(BACKOFF_MIN, BACKOFF_MAX);
            tokio::time::sleep(pause).await;
        }
        self.0
            .send(text.take())
            .await
            .map_err(|_| ClientDisconnected)
    }

    /// Writes and sends rows of all these items.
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

/// An answer of JSON that is written while it is sent, so that it takes neither the memory of the whole nor a thread from messages for as long as it takes.
pub(crate) fn streamed_response<F>(write: impl FnOnce(ChunkSender) -> F) -> Response
where
    F: Future<Output = Result<(), ClientDisconnected>> + Send + 'static,
{
    let (sender, mut chunks) = mpsc::channel(1);
    let writing = write(ChunkSender(sender));
    tokio::spawn(async move {
        // Nothing is left to be done for somebody who has gone.
        let (Ok(()) | Err(ClientDisconnected)) = writing.await;
    });
    let chunks = stream::poll_fn(move |context| {
        let chunk = chunks.poll_recv(context);
        chunk.map(|chunk| chunk.map(Ok::<_, Infallible>))
    });
    raw_json_response(Body::from_stream(chunks))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::extract::QueryParams;
    use serde_json::json;

    /// Rows of values; null is gone by now.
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
            // More than two chunks, and not a whole number of pages.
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

    #[test]
    fn unrequested_fields_are_not_computed() {
        let mut text = JsonWriter {
            columns: vec!["a".into()],
            ..JsonWriter::default()
        };
        text.begin_row(0);
        text.put("a", || 1);
        text.put("ab", || -> u8 { panic!("it is not wanted") });
        assert_eq!(text.take(), b"{\"a\":1}");
    }
}
