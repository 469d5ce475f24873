//! Pagination, filtering, sorting and column selection for list responses, compatible with
//! RabbitMQ.
//!
//! A response is either the whole list or one page (`page`, `page_size`) of the items whose name
//! matches (`name`, `use_regex`, `match_user`). It can be sorted (`sort`, `sort_reverse`) and restricted to some
//! fields (`columns`). Without `sort`, items are ordered by virtual host and then by name. Pages
//! are numbered from 1. The first page may be empty; a page beyond the end is an error.
//!
//! Queue and binding lists can be long, so they are streamed from a `RowSource`. Other lists are
//! built as JSON values.

mod rows;

pub(crate) use rows::{
    ChunkSender, ClientDisconnected, FieldSink, JsonWriter, RowSource, raw_json_response,
    run_blocking, streamed_response,
};

use crate::error::Error;
use crate::server::extract::QueryParams;
use axum::Json;
use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use serde_json::{Value, json};
use std::cmp::Ordering;
use std::ops::Range;
use warren_node::Node;
use warren_routing::{Pattern, Table};

const PAGE_SIZE: usize = 100;
const PAGE_SIZE_MAX: usize = 500;
/// Maximum compiled size of the name filter's regular expression.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// Further fields that the name filter matches. Users recognize a connection by its client-provided
/// name, and a consumer by its tag or queue.
const NAME_ALIASES: [&str; 3] = ["user_provided_name", "consumer_tag", "queue.name"];
/// The fields that it matches only with `match_user`, because scripts act on the rows that they find.
const USER_FIELDS: [&str; 2] = ["user", "channel_details.user"];

/// The pagination, sorting and column options of a list request.
#[derive(Debug)]
pub(crate) struct Listing {
    page: Option<Page>,
    sort: Vec<String>,
    reverse: bool,
    columns: Vec<String>,
    matches_user: bool,
}

#[derive(Debug)]
struct Page {
    number: usize,
    size: usize,
    /// The name filter. As in RabbitMQ, it applies only to paginated requests.
    filter: Option<Pattern>,
}

impl<S: Send + Sync> FromRequestParts<S> for Listing {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Error> {
        Self::new(&QueryParams::from_uri(&parts.uri)?)
    }
}

/// The items selected from a list, with the counts that a page reports.
#[derive(Debug)]
pub(crate) struct Selection<T> {
    pub(crate) items: Vec<T>,
    total: usize,
    filtered: usize,
}

impl Listing {
    pub(crate) fn new(parameters: &QueryParams) -> Result<Self, Error> {
        let names = |key| {
            parameters
                .get(key)
                .unwrap_or_default()
                .split(',')
                .filter(|name| !name.is_empty())
                .map(str::to_owned)
                .collect()
        };
        Ok(Self {
            page: Page::new(parameters)?,
            sort: names("sort"),
            reverse: parameters.is_true("sort_reverse"),
            columns: names("columns"),
            matches_user: parameters.is_true("match_user"),
        })
    }

    /// Builds a list response from rows that are read under a single lock of the routing table.
    pub(crate) fn read_table(
        &self,
        node: &Node,
        rows: impl FnOnce(&Table) -> Result<Vec<Value>, Error>,
    ) -> Result<Json<Value>, Error> {
        let rows = rows(&node.metadata().table().read())?;
        self.apply(rows).map(Json)
    }

    /// Returns the fields to sort by. Empty if no sorting was requested.
    pub(crate) fn sorted_by(&self) -> &[String] {
        &self.sort
    }

    /// Returns the requested fields. Empty means all fields.
    pub(crate) fn columns(&self) -> &[String] {
        &self.columns
    }

    /// Sorts rows as requested. The sort is stable.
    fn sort(&self, rows: &mut [Value]) {
        if !self.sort.is_empty() {
            rows.sort_by(|a, b| {
                self.sort.iter().fold(Ordering::Equal, |order, key| {
                    order.then_with(|| compare(field_at_path(a, key), field_at_path(b, key)))
                })
            });
        }
        if self.reverse {
            rows.reverse();
        }
    }

    /// Returns whether `name` passes the name filter.
    pub(crate) fn matches_name(&self, name: &str) -> bool {
        let filter = self.page.as_ref().and_then(|page| page.filter.as_ref());
        filter.is_none_or(|filter| filter.is_match(name))
    }

    /// Returns whether the request has a name filter.
    pub(crate) fn has_name_filter(&self) -> bool {
        self.page.as_ref().is_some_and(|page| page.filter.is_some())
    }

    /// Returns whether a row passes the name filter. `text_at` returns the row's field at a path.
    pub(crate) fn matches_row<'a>(&self, text_at: impl Fn(&str) -> Option<&'a str>) -> bool {
        let users = USER_FIELDS.into_iter().filter(|_| self.matches_user);
        let mut aliases = NAME_ALIASES.into_iter().chain(users).filter_map(&text_at);
        self.matches_name(text_at("name").unwrap_or_default())
            || aliases.any(|alias| self.matches_name(alias))
    }

    /// Returns whether the request is for one page.
    pub(crate) fn is_paginated(&self) -> bool {
        self.page.is_some()
    }

    /// Keeps only the requested page of items that need no sorting.
    pub(crate) fn page_in_order<T>(
        &self,
        mut selection: Selection<T>,
    ) -> Result<Selection<T>, Error> {
        if self.reverse {
            selection.items.reverse();
        }
        self.paginate(selection)
    }

    /// Returns the index range of the requested page in a list of `len` items.
    fn page_range(&self, len: usize) -> Result<Range<usize>, Error> {
        let Some(page) = &self.page else {
            return Ok(0..len);
        };
        let first = (page.number - 1).saturating_mul(page.size);
        if first > len {
            let reason = format!(
                "Page out of range, page: {} page size: {}, len: {len}",
                page.number, page.size
            );
            return Err(Error::new(
                StatusCode::BAD_REQUEST,
                "page_out_of_range",
                reason,
            ));
        }
        Ok(first..len.min(first.saturating_add(page.size)))
    }

    /// Keeps only the items on the requested page.
    fn paginate<T>(&self, mut selection: Selection<T>) -> Result<Selection<T>, Error> {
        let range = self.page_range(selection.items.len())?;
        selection.items.truncate(range.end);
        selection.items.drain(..range.start);
        Ok(selection)
    }

    /// Builds the response from rows that are already sorted and paginated.
    pub(crate) fn to_json(&self, rows: Selection<Value>) -> Value {
        let counts = self
            .page
            .as_ref()
            .map(|page| page.counts_json(&rows, rows.items.len()));
        let items = rows.items.into_iter().map(|row| self.select_columns(row));
        let items = Value::Array(items.collect());
        match counts {
            Some(mut response) => {
                response["items"] = items;
                response
            }
            None => items,
        }
    }

    /// Filters, sorts and paginates rows that have already been built.
    pub(crate) fn apply(&self, rows: Vec<Value>) -> Result<Value, Error> {
        let mut selection = Selection::default();
        for row in rows {
            let is_match = self.matches_row(|path| field_at_path(&row, path).as_str());
            selection.add(row, is_match);
        }
        self.sort_and_paginate(selection)
    }

    /// Builds the response from the rows that have passed the name filter.
    pub(crate) fn sort_and_paginate(
        &self,
        mut selection: Selection<Value>,
    ) -> Result<Value, Error> {
        self.sort(&mut selection.items);
        Ok(self.to_json(self.paginate(selection)?))
    }

    /// Keeps only the requested columns of a row. `a.b` denotes the field `b` within `a`.
    pub(crate) fn select_columns(&self, row: Value) -> Value {
        if self.columns.is_empty() {
            return row;
        }
        let paths = self
            .columns
            .iter()
            .map(|column| column.split('.').collect());
        select_paths(row, &paths.collect::<Vec<Vec<&str>>>())
    }
}

/// Keeps only the parts of `value` that lie on one of `paths`. A path that continues below a
/// non-object field does not match that field.
fn select_paths(value: Value, paths: &[Vec<&str>]) -> Value {
    let Value::Object(fields) = value else {
        return value;
    };
    let selected = fields.into_iter().filter_map(|(name, value)| {
        let mut deeper = Vec::new();
        for path in paths {
            match path.split_first() {
                Some((first, [])) if *first == name => return Some((name, value)),
                Some((first, rest)) if *first == name => deeper.push(rest.to_vec()),
                Some(_) | None => {}
            }
        }
        if deeper.is_empty() || !value.is_object() {
            return None;
        }
        Some((name, select_paths(value, &deeper)))
    });
    Value::Object(selected.collect())
}

impl<T> Default for Selection<T> {
    fn default() -> Self {
        Self {
            items: Vec::new(),
            total: 0,
            filtered: 0,
        }
    }
}

impl<T> Selection<T> {
    /// Selects `items`, which were derived from a list of `total` items.
    pub(crate) fn of(items: Vec<T>, total: usize) -> Self {
        Self {
            filtered: items.len(),
            items,
            total,
        }
    }

    /// Converts the items and keeps the counts. `convert` returns `None` for an item that has gone.
    pub(crate) fn filter_map<U>(self, convert: impl FnMut(T) -> Option<U>) -> Selection<U> {
        Selection {
            items: self.items.into_iter().filter_map(convert).collect(),
            total: self.total,
            filtered: self.filtered,
        }
    }

    /// Counts an item, and keeps it if it matches the filter.
    pub(crate) fn add(&mut self, item: T, is_match: bool) {
        self.total += 1;
        if is_match {
            self.items.push(item);
            self.filtered += 1;
        }
    }
}

impl Page {
    fn new(parameters: &QueryParams) -> Result<Option<Self>, Error> {
        let number = |key| {
            let parse = |text: &str| {
                text.parse::<usize>().map_err(|_| {
                    Error::bad_request(format!(
                        "Pagination parameters are invalid: {key} is '{text}'"
                    ))
                })
            };
            parameters.get(key).map(parse).transpose()
        };
        let (page, size) = (number("page")?, number("page_size")?);
        let Some(page) = page else { return Ok(None) };
        let size = size.unwrap_or(PAGE_SIZE);
        if page == 0 || !(1..=PAGE_SIZE_MAX).contains(&size) {
            let reason = format!(
                "Invalid pagination parameters: page number {page}, page size {size}; pages are numbered from 1 and hold at most {PAGE_SIZE_MAX} items"
            );
            return Err(Error::new(
                StatusCode::BAD_REQUEST,
                "invalid_pagination_parameters",
                reason,
            ));
        }
        let filter = parameters
            .get("name")
            .filter(|name| !name.is_empty())
            .map(|name| compile_name_filter(name, parameters.is_true("use_regex")))
            .transpose()?;
        Ok(Some(Self {
            number: page,
            size,
            filter,
        }))
    }

    /// Returns the pagination fields for a page of `rows` rows.
    fn counts_json<T>(&self, selection: &Selection<T>, rows: usize) -> Value {
        json!({
            "filtered_count": selection.filtered,
            "item_count": rows,
            "page": self.number,
            "page_count": selection.filtered.div_ceil(self.size),
            "page_size": self.size,
            "total_count": selection.total,
        })
    }
}

/// Compiles a case-insensitive filter that matches a substring or, if `regex` is set, a regular
/// expression.
fn compile_name_filter(text: &str, regex: bool) -> Result<Pattern, Error> {
    let pattern = if regex {
        text.to_owned()
    } else {
        regex::escape(text)
    };
    let built = Pattern::with_size_limit(&format!("(?i){pattern}"), PATTERN_BYTES_MAX);
    built.map_err(|error| {
        Error::bad_request(format!("name is not a valid regular expression: {error}"))
    })
}

fn field_at_path<'a>(row: &'a Value, path: &str) -> &'a Value {
    path.split('.')
        .try_fold(row, |value, key| value.get(key))
        .unwrap_or(&Value::Null)
}

/// Orders null first, then booleans, numbers and strings. Arrays and objects come last and compare
/// equal.
fn compare(a: &Value, b: &Value) -> Ordering {
    let rank = |value: &Value| match value {
        Value::Null => 0,
        Value::Bool(_) => 1,
        Value::Number(_) => 2,
        Value::String(_) => 3,
        Value::Array(_) | Value::Object(_) => 4,
    };
    rank(a).cmp(&rank(b)).then_with(|| match (a, b) {
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::Number(a), Value::Number(b)) => a
            .as_f64()
            .unwrap_or_default()
            .total_cmp(&b.as_f64().unwrap_or_default()),
        (Value::String(a), Value::String(b)) => a.cmp(b),
        _ => Ordering::Equal,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(query: &[(&str, &str)]) -> Result<Listing, Error> {
        Listing::new(&QueryParams::from_pairs(query))
    }

    fn rows(names: &[&str]) -> Vec<Value> {
        names
            .iter()
            .map(|name| json!({"name": name, "messages": name.len()}))
            .collect()
    }

    #[test]
    fn listing_without_page_returns_all_rows() {
        let all = rows(&["a", "bb"]);
        assert_eq!(
            listing(&[("name", "bb"), ("page_size", "1")])
                .unwrap()
                .apply(all.clone())
                .unwrap(),
            Value::Array(all)
        );
    }

    #[test]
    fn page_includes_pagination_counts() {
        let names: Vec<String> = (0..5)
            .map(|i| format!("q{i}"))
            .chain(["other".to_owned()])
            .collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let page = listing(&[("page", "3"), ("page_size", "2"), ("name", "Q")])
            .unwrap()
            .apply(rows(&names))
            .unwrap();
        let expected = json!({"filtered_count": 5, "item_count": 1, "items": rows(&["q4"]), "page": 3, "page_count": 3, "page_size": 2, "total_count": 6});
        assert_eq!(page, expected);
        let beyond = listing(&[("page", "5"), ("page_size", "2")])
            .unwrap()
            .apply(rows(&names))
            .unwrap_err();
        assert_eq!(
            beyond,
            Error::new(
                StatusCode::BAD_REQUEST,
                "page_out_of_range",
                "Page out of range, page: 5 page size: 2, len: 6"
            )
        );
        let empty = listing(&[("page", "1")]).unwrap().apply(vec![]).unwrap();
        assert_eq!(
            (&empty["page_count"], &empty["page_size"], &empty["items"]),
            (&json!(0), &json!(100), &json!([]))
        );
    }

    #[test]
    fn name_filter_is_literal_unless_use_regex_is_set() {
        let names = ["a.b", "axb", "cd"];
        let found = |query: &[(&str, &str)]| {
            listing(&[&[("page", "1")], query].concat())
                .unwrap()
                .apply(rows(&names))
                .unwrap()["items"]
                .clone()
        };
        assert_eq!(found(&[("name", "a.b")]), json!(rows(&["a.b"])));
        assert_eq!(
            found(&[("name", "^A.B$"), ("use_regex", "true")]),
            json!(rows(&["a.b", "axb"]))
        );
        assert!(listing(&[("page", "1"), ("name", "("), ("use_regex", "true")]).is_err());
    }

    #[test]
    fn invalid_page_parameters_are_rejected() {
        for (page, size) in [
            ("0", "1"),
            ("1", "0"),
            ("1", "501"),
            ("x", "1"),
            ("1", "-1"),
            ("1.0", "2"),
        ] {
            assert!(
                listing(&[("page", page), ("page_size", size)]).is_err(),
                "{page} {size}"
            );
        }
    }

    #[test]
    fn rows_are_sorted_and_limited_to_columns() {
        let sorted = listing(&[
            ("sort", "messages"),
            ("sort_reverse", "true"),
            ("columns", "name"),
        ])
        .unwrap()
        .apply(rows(&["a", "ccc", "bb"]))
        .unwrap();
        assert_eq!(
            sorted,
            json!([{"name": "ccc"}, {"name": "bb"}, {"name": "a"}])
        );
    }

    #[test]
    fn columns_select_nested_fields() {
        let row = json!({"name": "a", "stats": {"publish": 1, "ack": 2, "rates": {"publish": 0.5}}, "state": "running"});
        let with = |columns| {
            let options = listing(&[("columns", columns)]).unwrap();
            options.select_columns(row.clone())
        };
        assert_eq!(
            with("name,stats.publish,stats.rates.publish"),
            json!({"name": "a", "stats": {"publish": 1, "rates": {"publish": 0.5}}})
        );
        assert_eq!(
            with("stats.publish,stats"),
            json!({"stats": row["stats"]}),
            "selecting a whole field overrides selecting a part of it"
        );
        assert_eq!(with("state.x,none"), json!({}));
        assert_eq!(with("stats.none"), json!({"stats": {}}));
    }
}
