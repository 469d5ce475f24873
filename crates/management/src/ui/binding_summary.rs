//! `GET /api/binding-summary/{vhost}`: the bindings of one queue or exchange, condensed for the UI.
//!
//! A binding's *peer* is the object at its other end. A long list starts with the busiest peers, and
//! has one row for each group of peers with similar names. The parameter `group` opens such a row.
//! The results of a search are not grouped. `total_count` is always the number of bindings.
//!
//! Cost: one sort of the object's bindings. Only a long list requests the statistics of queues.

use super::activity::{Activity, ActivityIndex};
use super::name_groups;
use crate::api::topology::bindings::{bindings_from, bindings_or_none, put_binding};
use crate::api::traffic::usage::UsageFields;
use crate::error::Error;
use crate::json::arguments;
use crate::names::exchange_name;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use crate::server::listing::{FieldSink, Listing, RowSource, Selection, run_blocking};
use axum::extract::State;
use axum::response::Response;
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_model::command::Destination;
use warren_node::traffic::BindingScope;
use warren_routing::BindingCopy;

/// A list of up to this many bindings fits one page of the UI, and is not condensed.
const SHORT_LIST_MAX: usize = 20;
/// Minimum number of bindings in a group.
const GROUP_MIN: usize = 5;
/// Number of active peers that have a row of their own, even if they belong to a group.
const BUSIEST_MAX: usize = 5;

#[derive(Clone)]
struct RatedBinding {
    binding: BindingCopy,
    peer: Arc<str>,
    /// The activity of the peer.
    activity: Activity,
}

struct Group {
    prefix: String,
    bindings: usize,
    peers: usize,
    activity: Activity,
}

enum Row {
    Binding(RatedBinding),
    Group(Group),
}

pub(crate) async fn list(
    State(node): NodeState,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
) -> Result<Response, Error> {
    let listing = Listing::new(&parameters)?;
    let name = parameters.get("of").unwrap_or_default();
    let destination = parse_destination(parameters.get("role"), name)?;
    let bindings = match &destination {
        Some(destination) => bindings_or_none(&node, &vhost, None, destination).await,
        None => bindings_from(&node, &vhost, exchange_name(name)).await,
    };
    let total = bindings.len();
    let scope = match &destination {
        Some(destination) => BindingScope::to(&vhost, destination),
        None => BindingScope::From(vhost.clone(), exchange_name(name).to_owned()),
    };
    let writer = SummaryRows(UsageFields::collect(&node, &scope).await);
    let index = match total > SHORT_LIST_MAX {
        true => ActivityIndex::collect(&node, &vhost).await.0,
        false => ActivityIndex::default(),
    };
    let prefix = parameters.get("group").unwrap_or_default().to_owned();
    let is_search = parameters.get("name").is_some_and(|text| !text.is_empty());
    let summarize = move || {
        let rated = bindings.into_iter().map(|binding| {
            let (peer, activity) = match destination {
                Some(_) => (binding.source.clone(), index.of_exchange(&binding.source)),
                None => (binding.destination.clone(), index.of_destination(&binding)),
            };
            RatedBinding {
                binding,
                peer,
                activity,
            }
        });
        let mut found: Vec<_> = rated
            .filter(|one| name_groups::contains(&prefix, &one.peer) && one.matches(&listing))
            .collect();
        // The sort is stable, so the bindings of one peer stay adjacent.
        found.sort_by(|a, b| a.activity.busiest_first(b.activity));
        let rows = match is_search || found.len() <= SHORT_LIST_MAX {
            true => found.into_iter().map(Row::Binding).collect(),
            false => collapse(&found, &prefix),
        };
        (listing, Selection::of(rows, total))
    };
    let (listing, rows) = run_blocking(summarize).await;
    let page = listing.select_page(&writer, rows).await?;
    Ok(listing.respond(writer, page))
}

/// Returns the named object, or `None` if it is the source of the bindings.
fn parse_destination(role: Option<&str>, name: &str) -> Result<Option<Destination>, Error> {
    match role {
        None | Some("source") => Ok(None),
        Some("destination") => Ok(Some(Destination::Exchange(exchange_name(name).to_owned()))),
        Some("queue") => Ok(Some(Destination::Queue(name.to_owned()))),
        Some(_) => Err(Error::bad_request(
            "role must be source, destination or queue",
        )),
    }
}

/// Returns the busiest peers, followed by the subgroups of `prefix` and the bindings outside those.
/// `bindings` must be sorted by activity.
fn collapse(bindings: &[RatedBinding], prefix: &str) -> Vec<Row> {
    let peers = || bindings.chunk_by(RatedBinding::has_same_peer);
    let mut groups = BTreeMap::<&str, Group>::new();
    for of_peer in peers() {
        let name = &of_peer[0].peer;
        if let Some(word) = name_groups::next_word(prefix, name) {
            groups
                .entry(word)
                .or_insert_with(|| Group::new(name))
                .add(of_peer);
        }
    }
    groups.retain(|_, group| group.bindings >= GROUP_MIN);

    let (mut rows, mut ungrouped) = (Vec::new(), Vec::new());
    for (rank, of_peer) in peers().enumerate() {
        let word = name_groups::next_word(prefix, &of_peer[0].peer);
        let own_rows = of_peer.iter().cloned().map(Row::Binding);
        if rank < BUSIEST_MAX && of_peer[0].activity.is_active() && of_peer.len() < GROUP_MIN {
            rows.extend(own_rows);
        } else if word.is_none_or(|word| !groups.contains_key(word)) {
            ungrouped.extend(own_rows);
        }
    }
    let busiest = rows.len();
    rows.extend(groups.into_values().map(Row::Group).chain(ungrouped));
    rows[busiest..].sort_by(|a, b| a.activity().busiest_first(b.activity()));
    rows
}

impl RatedBinding {
    fn matches(&self, listing: &Listing) -> bool {
        let BindingCopy { key, arguments, .. } = &self.binding;
        listing.matches_name(&self.peer)
            || listing.matches_name(&String::from_utf8_lossy(key))
            || !arguments.is_empty()
                && listing.matches_name(&arguments::to_json(arguments).to_string())
    }

    fn has_same_peer(&self, other: &Self) -> bool {
        self.peer == other.peer && self.binding.to_exchange == other.binding.to_exchange
    }
}

impl Group {
    fn new(first_name: &str) -> Self {
        Self {
            prefix: first_name.to_owned(),
            bindings: 0,
            peers: 0,
            activity: Activity::default(),
        }
    }

    /// Adds all bindings of one peer.
    fn add(&mut self, bindings: &[RatedBinding]) {
        let shared = name_groups::common_prefix(&self.prefix, &bindings[0].peer).len();
        self.prefix.truncate(shared);
        self.bindings += bindings.len();
        self.peers += 1;
        self.activity = [self.activity, bindings[0].activity].into_iter().sum();
    }
}

impl Row {
    fn activity(&self) -> Activity {
        match self {
            Self::Binding(rated) => rated.activity,
            Self::Group(group) => group.activity,
        }
    }
}

struct SummaryRows(UsageFields);

impl RowSource for SummaryRows {
    type Item = Row;

    fn write_rows(&self, items: &[Row], fields: &mut impl FieldSink) {
        for (item, row) in items.iter().enumerate() {
            fields.begin_row(item);
            match row {
                Row::Binding(rated) => {
                    put_binding(&rated.binding, fields);
                    self.0.put(&rated.binding, fields);
                }
                Row::Group(group) => {
                    fields.put("group", || &group.prefix);
                    fields.put("bindings", || group.bindings);
                    fields.put("peers", || group.peers);
                }
            }
            // Zeros would be false for a peer whose node was not asked or did not respond.
            if row.activity().is_active() {
                fields.put("rate", || row.activity().rate);
                fields.put("messages", || row.activity().messages);
            }
        }
    }
}
