//! Rows of lists that may be long, described field by field, so that no list is ever in memory as values.
//!
//! Flow: a list's source ([`Rows`]) describes its items to whoever takes their fields ([`Fields`]).
//! If they are to be sorted, that is [`Keys`] first, which keeps what they are sorted by
//! ([`Listing::shown`]); then [`Text`] writes the rows that are shown, a page at once and a whole
//! list while it is sent ([`Listing::written`]). A value that nobody wants is not made.
//! Cost: a list takes memory for its items, and a sorted one for the values that it is sorted by.
//! Sorting takes long, so it is done on a thread that serves nobody.

use super::{Chosen, Listing, compare, field, narrowed};
use crate::CHUNK;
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
const IDLE: Duration = Duration::from_micros(100);
/// How long an answer rests after a piece, at least, while others want the thread: a list of 100,000 queues takes some 200 pieces.
const STEP_BACK: Duration = Duration::from_millis(10);
/// And how many times as long as it had to wait for the thread, which is longer the more there is to do: whoever asks for all queues again and again
/// slows a node that has no processor time to spare by a twentieth at most.
const STEPS_BACK: u32 = 10;
/// No longer than this: a whole list comes within seconds, however busy the node is.
const STEP_BACK_MAX: Duration = Duration::from_millis(50);

/// Takes the fields of rows.
pub(crate) trait Fields {
    /// Begins the row of an item, by its place among those that are described.
    fn row(&mut self, item: usize);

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
pub(crate) trait Rows: Send + Sync + 'static {
    /// The item that a row is made of.
    type Item: Send + Sync + 'static;

    /// Describes items, [`CHUNK`] at most, without those that are gone by now.
    fn describe(&self, items: &[Self::Item], fields: &mut impl Fields);
}

/// The part of a field that a path (`a.b` stands for the field `b` within `a`) asks for, as a path
/// within that; an empty one: all of it.
fn within<'a>(path: &'a str, name: &str) -> Option<&'a str> {
    let rest = path.strip_prefix(name)?;
    if rest.is_empty() {
        Some(rest)
    } else {
        rest.strip_prefix('.')
    }
}

fn is_on_one(paths: &[String], name: &str) -> bool {
    paths.iter().any(|path| within(path, name).is_some())
}

/// Rows as JSON, and what stands around them.
#[derive(Default)]
pub(crate) struct Text {
    /// Paths of the fields that are asked for; none: all of them.
    columns: Vec<String>,
    text: Vec<u8>,
    /// Rows of the list that is being written.
    rows: usize,
    /// Fields of the row that is being written; none between rows.
    fields: Option<usize>,
}

impl Text {
    /// Rows of the list so far.
    pub(crate) fn rows(&self) -> usize {
        self.rows
    }

    /// Writes what stands between lists.
    pub(crate) fn between(&mut self, text: &str) {
        self.end_row();
        self.rows = 0;
        self.text.extend_from_slice(text.as_bytes());
    }

    /// The text written since it was last taken.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        self.end_row();
        std::mem::take(&mut self.text)
    }

    fn end_row(&mut self) {
        if self.fields.take().is_some() {
            self.text.push(b'}');
        }
    }

    fn write(&mut self, name: &str, value: &impl Serialize) {
        let before = self.text.len();
        if self.fields.is_some_and(|fields| fields > 0) {
            self.text.push(b',');
        }
        self.text.push(b'"');
        self.text.extend_from_slice(name.as_bytes());
        self.text.extend_from_slice(b"\":");
        match serde_json::to_writer(&mut self.text, value) {
            Ok(()) => self.fields = self.fields.map(|fields| fields + 1),
            // It had keys that are no texts. None of ours has.
            Err(_) => self.text.truncate(before),
        }
    }
}

impl Fields for Text {
    fn row(&mut self, _: usize) {
        self.end_row();
        if self.rows > 0 {
            self.text.push(b',');
        }
        self.text.push(b'{');
        self.rows += 1;
        self.fields = Some(0);
    }

    fn wants(&self, name: &str) -> bool {
        self.columns.is_empty() || is_on_one(&self.columns, name)
    }

    fn put<T: Serialize>(&mut self, name: &str, value: impl FnOnce() -> T) {
        let mut asked = self.columns.iter().filter_map(|path| within(path, name));
        if self.columns.is_empty() || asked.clone().any(str::is_empty) {
            self.write(name, &value());
        } else if let Some(first) = asked.next() {
            let paths = [first].into_iter().chain(asked);
            let paths: Vec<Vec<&str>> = paths.map(|path| path.split('.').collect()).collect();
            let value = serde_json::to_value(value()).unwrap_or_default();
            if value.is_object() {
                let value = narrowed(value, &paths);
                self.write(name, &value);
            }
        }
    }
}

/// The sort keys of rows.
struct Keys {
    /// Paths of fields.
    paths: Vec<String>,
    /// So many items were described before those that are being described.
    before: usize,
    /// The rows' items.
    items: Vec<usize>,
    /// For each row as many as there are paths.
    values: Vec<Value>,
}

impl Keys {
    fn of(&self, row: usize) -> &[Value] {
        &self.values[row * self.paths.len()..][..self.paths.len()]
    }

    /// The items at these places of the sorted list. Equal ones stay in their order, or are turned round with all others.
    fn sorted(&self, reverse: bool, places: Range<usize>) -> Vec<usize> {
        let order = |a: &usize, b: &usize| {
            let pairs = self.of(*a).iter().zip(self.of(*b));
            let by_values = pairs.fold(Ordering::Equal, |order, (a, b)| {
                order.then_with(|| compare(a, b))
            });
            let order = by_values.then(a.cmp(b));
            if reverse { order.reverse() } else { order }
        };
        let mut rows: Vec<usize> = (0..self.items.len()).collect();
        // How those before and after are sorted is nobody's business.
        if places.end < rows.len() {
            rows.select_nth_unstable_by(places.end, order);
            rows.truncate(places.end);
        }
        if places.start < rows.len() {
            rows.select_nth_unstable_by(places.start, order);
        }
        let mut shown = rows.split_off(places.start);
        shown.sort_unstable_by(order);
        shown.into_iter().map(|row| self.items[row]).collect()
    }
}

impl Fields for Keys {
    fn row(&mut self, item: usize) {
        self.items.push(self.before + item);
        let values = self.values.len() + self.paths.len();
        self.values.resize(values, Value::Null);
    }

    fn wants(&self, name: &str) -> bool {
        is_on_one(&self.paths, name)
    }

    fn put<T: Serialize>(&mut self, name: &str, value: impl FnOnce() -> T) {
        if !self.wants(name) {
            return;
        }
        let value = serde_json::to_value(value()).unwrap_or_default();
        let row = self.values.len() - self.paths.len();
        for (path, key) in self.paths.iter().zip(&mut self.values[row..]) {
            match within(path, name) {
                Some("") => key.clone_from(&value),
                Some(path) => key.clone_from(field(&value, path)),
                None => {}
            }
        }
    }
}

impl Listing {
    /// The items that are shown, in the listing's order. Items that are gone are left out if it is
    /// sorted.
    pub(crate) async fn shown<R: Rows>(
        &self,
        rows: &R,
        mut chosen: Chosen<R::Item>,
    ) -> Result<Chosen<R::Item>, Error> {
        if self.sort.is_empty() {
            if self.reverse {
                chosen.items.reverse();
            }
            return self.page(chosen);
        }
        let mut keys = Keys {
            paths: self.sort.clone(),
            before: 0,
            items: Vec::with_capacity(chosen.items.len()),
            values: Vec::with_capacity(chosen.items.len() * self.sort.len()),
        };
        for chunk in chosen.items.chunks(CHUNK) {
            rows.describe(chunk, &mut keys);
            keys.before += chunk.len();
            tokio::task::yield_now().await;
        }
        let (reverse, places) = (self.reverse, self.places(keys.items.len())?);
        let order = aside(move || keys.sorted(reverse, places)).await;
        let mut items: Vec<_> = chosen.items.into_iter().map(Some).collect();
        let shown = order.into_iter().filter_map(|item| items[item].take());
        Ok(Chosen {
            items: shown.collect(),
            ..chosen
        })
    }

    /// The answer: a page at once, a whole list while it is sent.
    pub(crate) fn written<R: Rows>(&self, rows: R, shown: Chosen<R::Item>) -> Response {
        let mut text = Text {
            columns: self.columns.clone(),
            ..Text::default()
        };
        let Some(page) = &self.page else {
            return streamed(|pieces| async move {
                text.between("[");
                pieces.rows(&rows, shown.items, &mut text).await?;
                text.between("]");
                pieces.send(&mut text).await
            });
        };
        rows.describe(&shown.items, &mut text);
        let mut answer = page.numbers(&shown, text.rows()).to_string().into_bytes();
        // One more field, within the braces.
        answer.pop();
        answer.extend_from_slice(b",\"items\":[");
        answer.extend(text.take());
        answer.extend_from_slice(b"]}");
        json(answer)
    }
}

/// An answer that is JSON already.
pub(crate) fn json(text: impl Into<Body>) -> Response {
    let headers = [(header::CONTENT_TYPE, "application/json")];
    (headers, text.into()).into_response()
}

/// Does what takes long where it holds up nobody.
pub(crate) async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The process ends, and this task with it.
        Err(_) => std::future::pending().await,
    }
}

/// The client does not listen any more.
pub(crate) struct Gone;

/// Where the pieces of an answer go that is written while it is sent.
pub(crate) struct Pieces(mpsc::Sender<Vec<u8>>);

impl Pieces {
    /// Sends what is written, once others have had their turn.
    pub(crate) async fn send(&self, text: &mut Text) -> Result<(), Gone> {
        let asked = Instant::now();
        tokio::task::yield_now().await;
        let waited = asked.elapsed();
        if waited > IDLE {
            let rest = (waited * STEPS_BACK).clamp(STEP_BACK, STEP_BACK_MAX);
            tokio::time::sleep(rest).await;
        }
        self.0.send(text.take()).await.map_err(|_| Gone)
    }

    /// Writes and sends rows of all these items.
    pub(crate) async fn rows<R: Rows>(
        &self,
        rows: &R,
        items: Vec<R::Item>,
        text: &mut Text,
    ) -> Result<(), Gone> {
        let mut items = items.into_iter();
        loop {
            let chunk: Vec<_> = items.by_ref().take(CHUNK).collect();
            if chunk.is_empty() {
                return Ok(());
            }
            text.text.reserve(chunk.len() * ROW_BYTES);
            rows.describe(&chunk, text);
            self.send(text).await?;
        }
    }
}

/// An answer of JSON that is written while it is sent, so that it takes neither the memory of the whole nor a thread from messages for as long as it takes.
pub(crate) fn streamed<F>(write: impl FnOnce(Pieces) -> F) -> Response
where
    F: Future<Output = Result<(), Gone>> + Send + 'static,
{
    let (sender, mut pieces) = mpsc::channel(1);
    let writing = write(Pieces(sender));
    tokio::spawn(async move {
        // Nothing is left to be done for somebody who has gone.
        let (Ok(()) | Err(Gone)) = writing.await;
    });
    let pieces = stream::poll_fn(move |context| {
        let piece = pieces.poll_recv(context);
        piece.map(|piece| piece.map(Ok::<_, Infallible>))
    });
    json(Body::from_stream(pieces))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::extract::Parameters;
    use serde_json::json;

    /// Rows of values; null is gone by now.
    struct Values;

    impl Rows for Values {
        type Item = Value;

        fn describe(&self, items: &[Value], fields: &mut impl Fields) {
            for (item, value) in items.iter().enumerate() {
                if !value.is_null() {
                    fields.row(item);
                    fields.put_all(value.clone());
                }
            }
        }
    }

    fn items(count: usize) -> Vec<Value> {
        let of = |n: usize| json!({"name": format!("q{n}"), "messages": n * 7 % 5, "stats": {"ack": n % 3, "rates": {"ack": 0.5}}, "state": "running"});
        (0..count).map(of).collect()
    }

    async fn answered(listing: &Listing, items: Vec<Value>) -> Result<Value, Error> {
        let mut chosen = Chosen::default();
        for item in items {
            let fits = listing.fits(item["name"].as_str().unwrap_or_default());
            chosen.add(item, fits);
        }
        let shown = listing.shown(&Values, chosen).await?;
        let body = listing.written(Values, shown).into_body();
        let bytes = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        Ok(serde_json::from_slice(&bytes).unwrap())
    }

    #[tokio::test]
    async fn rows_are_listed_as_values_are() {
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
            let listing = Listing::new(&Parameters::of(&pairs.collect::<Vec<_>>())).unwrap();
            // More than two chunks, and not a whole number of pages.
            let items = items(2 * CHUNK + 177);
            let expected = listing.of_rows(items.clone());
            assert_eq!(answered(&listing, items).await, expected, "{query}");
        }
    }

    #[tokio::test]
    async fn what_has_gone_is_left_out() {
        let mut items = items(9);
        items[4] = Value::Null;
        let sorted = Listing::new(&Parameters::of(&[("sort", "name"), ("columns", "name")]));
        let whole = Listing::new(&Parameters::of(&[("columns", "name")]));
        let names = [0, 1, 2, 3, 5, 6, 7, 8].map(|n| json!({"name": format!("q{n}")}));
        for listing in [sorted.unwrap(), whole.unwrap()] {
            let answer = answered(&listing, items.clone()).await.unwrap();
            assert_eq!(answer, json!(names));
        }
    }

    #[test]
    fn values_that_nobody_wants_are_not_made() {
        let mut text = Text {
            columns: vec!["a".into()],
            ..Text::default()
        };
        text.row(0);
        text.put("a", || 1);
        text.put("ab", || -> u8 { panic!("it is not wanted") });
        assert_eq!(text.take(), b"{\"a\":1}");
    }
}
