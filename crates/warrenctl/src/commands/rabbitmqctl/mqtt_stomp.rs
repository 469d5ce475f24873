//! `list_mqtt_connections`, `list_web_mqtt_connections` and `list_stomp_connections`.

use serde_json::Value;

use super::columns::ColumnSource::{self, Field, SameName, Unsupported};
use super::columns::Listing;
use super::command::AllColumns;
use super::{Context, Options, listing, print_listing};
use crate::failure::Failure;

const PATH: &str = "/api/connections";
const IN_CONSUMERS: ColumnSource =
    Unsupported("`list_consumers` shows a connection's subscriptions");

/// Columns of `list_mqtt_connections`.
pub(super) const MQTT: Listing = Listing {
    default_columns: &["client_id", "conn_name"],
    mappings: &[
        ("client_id", Field("client_properties.client_id")),
        ("user_property", Field("client_properties.user_property")),
        ("conn_name", Field("name")),
        ("connection_state", Field("state")),
        ("protocol", SameName),
        ("host", SameName),
        ("port", SameName),
        ("peer_host", SameName),
        ("peer_port", SameName),
        ("user", SameName),
        ("vhost", SameName),
        ("ssl", SameName),
        ("ssl_protocol", SameName),
        ("ssl_cipher", SameName),
        ("prefetch", IN_CONSUMERS),
    ],
};

/// Columns of `list_stomp_connections`.
pub(super) const STOMP: Listing = Listing {
    default_columns: &["conn_name", "auth_login"],
    mappings: &[
        (
            "session_id",
            Unsupported("conn_name identifies a connection"),
        ),
        ("conn_name", Field("name")),
        ("connection_state", Field("state")),
        ("auth_login", Field("user")),
        ("auth_mechanism", SameName),
        ("protocol", SameName),
        ("host", SameName),
        ("port", SameName),
        ("peer_host", SameName),
        ("peer_port", SameName),
        ("user", SameName),
        ("vhost", SameName),
        ("ssl", SameName),
        ("ssl_protocol", SameName),
        ("ssl_cipher", SameName),
    ],
};

/// Prints the connections for whose protocol `is_listed` is true.
pub(super) fn list(
    context: &Context,
    options: &Options,
    columns: &Listing,
    requested: &AllColumns,
    is_listed: fn(&str) -> bool,
) -> Result<(), Failure> {
    let response = context.client.get(PATH, &[])?;
    let rows = listing::rows(&response, PATH)?.iter();
    let rows = rows.filter(|row| row["protocol"].as_str().is_some_and(is_listed));
    let rows: Value = rows.cloned().collect();
    print_listing(context, options, &rows, PATH, columns, &requested.show)
}
