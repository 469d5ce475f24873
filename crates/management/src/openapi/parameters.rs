//! The parameters that many routes share: those in paths, and those of lists.

use crate::route::query::Query;
use crate::route::schema::{Schema, choice, integer, pattern, range, text};

/// The query parameters of every list.
#[rustfmt::skip]
pub(super) const LISTING: [Query; 8] = [
    Query::new("page", || integer().with("minimum", 1), "Page number, starting at 1"),
    Query::new("page_size", || range(1, 500), "Items per page, 1 to 500; default 100"),
    Query::text("name", "Filter by a substring of the name or by a regular expression; requires page"),
    Query::flag("use_regex", "Whether name is a regular expression"),
    Query::flag("match_user", "Whether name also matches the user of a connection, channel or consumer"),
    Query::text("sort", "Field to sort by"),
    Query::flag("sort_reverse", "Reverse the sort order"),
    Query::text("columns", "Comma-separated fields to return"),
];

/// The query parameter that selects fields of a single object.
pub(super) const COLUMNS: Query = Query::text(
    "columns",
    "Comma-separated fields to return; a.b selects b within a",
);

/// Returns the schema and the description of a path parameter, which is one percent-encoded
/// segment.
#[rustfmt::skip]
pub(super) fn path_parameter(parameter: &str) -> (Schema, &'static str) {
    let non_empty = || text().with("minLength", 1);
    let name = non_empty().with("maxLength", 255);
    match parameter {
        "vhost" => (name, "Virtual host name"),
        "user" => (name, "User name"),
        "exchange" => (name, "Exchange name; amq.default denotes the default exchange"),
        "queue" => (name, "Queue name"),
        "source" => (name, "Source exchange; amq.default denotes the default exchange"),
        "kind" => (choice(&["q", "e"]), "Destination type: q for a queue, e for an exchange"),
        "destination" => (name, "Destination queue or exchange"),
        "pattern" => (pattern().with("minLength", 1), "Regular expression"),
        "properties_key" => (name, "Key that distinguishes bindings with the same source and destination"),
        "component" => (name, "Component that the parameter belongs to"),
        "node" => (non_empty(), "Node name"),
        "id" => (name, "Id of a restore, a federation link, a delayed message or a routing change"),
        "shard" => (name, "Shard number"),
        "name" => (name, "Name of the object"),
        "port" => (range(0, u16::MAX.into()), "Port number"),
        "protocol" => (non_empty(), "Protocol name, such as amqp, amqp/ssl or http"),
        "within" => (range(0, u32::MAX.into()), "Number of time units"),
        "unit" => (choice(&["days", "weeks", "months", "years"]), "Time unit"),
        _ => (name, ""),
    }
}
