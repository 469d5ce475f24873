//! Maps the columns of rabbitmqctl's `list_*` commands to fields of the API responses, and explains
//! the columns that Warren does not support.

use serde_json::Value;

use crate::commands::listing;
use crate::failure::Failure;
use crate::output;

/// The source of a column's value.
#[derive(Debug, Clone, Copy)]
pub enum ColumnSource {
    /// The API field with the same name.
    SameName,
    /// The API field at this path.
    Field(&'static str),
    /// A constant value.
    Constant(&'static str),
    /// A list of tags, printed in brackets as rabbitmqctl does, except in JSON.
    Tags,
    /// The API field with the same name, printed as JSON even if it is a string.
    Json,
    /// No equivalent in Warren. Holds the reason or the alternative.
    Unsupported(&'static str),
}

use ColumnSource::{Constant, Field, Json, SameName, Tags, Unsupported};

/// The columns of one rabbitmqctl list command.
pub struct Listing {
    /// Columns shown when none are requested.
    pub default_columns: &'static [&'static str],
    pub(super) mappings: &'static [(&'static str, ColumnSource)],
}

const MIRRORS: ColumnSource =
    Unsupported("queues are not mirrored; `quorum_status QUEUE` shows a queue's replicas");
const NOT_COUNTED: ColumnSource = Unsupported("this statistic is not collected");

/// Columns of `list_queues`.
pub const QUEUES: Listing = Listing {
    default_columns: &["name", "messages"],
    mappings: &[
        ("name", SameName),
        ("vhost", SameName),
        ("type", SameName),
        ("durable", SameName),
        ("auto_delete", SameName),
        ("exclusive", SameName),
        ("arguments", SameName),
        ("policy", SameName),
        ("operator_policy", SameName),
        ("effective_policy_definition", SameName),
        ("state", SameName),
        ("node", SameName),
        ("messages_ready", SameName),
        ("messages_unacknowledged", SameName),
        ("messages", SameName),
        ("message_bytes", SameName),
        ("message_stats", SameName),
        ("consumers", SameName),
        ("leader", Field("node")),
        ("pid", Field("node")),
        ("members", SameName),
        ("online", SameName),
        ("slave_pids", MIRRORS),
        ("synchronised_slave_pids", MIRRORS),
        ("mirror_pids", MIRRORS),
        ("synchronised_mirror_pids", MIRRORS),
        ("memory", SameName),
        (
            "owner_pid",
            Unsupported("`connection list` shows connections"),
        ),
        (
            "exclusive_consumer_pid",
            Unsupported("`list_consumers` shows consumers"),
        ),
        (
            "exclusive_consumer_tag",
            Unsupported("`list_consumers` shows consumers"),
        ),
        ("messages_ready_ram", NOT_COUNTED),
        ("messages_unacknowledged_ram", NOT_COUNTED),
        ("messages_ram", NOT_COUNTED),
        ("messages_persistent", SameName),
        ("message_bytes_ready", SameName),
        ("message_bytes_unacknowledged", SameName),
        ("message_bytes_ram", NOT_COUNTED),
        ("message_bytes_persistent", SameName),
        ("head_message_timestamp", SameName),
        ("delivery_limit", SameName),
        ("disk_reads", NOT_COUNTED),
        ("disk_writes", NOT_COUNTED),
        ("consumer_utilisation", SameName),
        ("consumer_capacity", SameName),
    ],
};

/// Columns of `list_exchanges`.
pub const EXCHANGES: Listing = Listing {
    default_columns: &["name", "type"],
    mappings: &[
        ("name", SameName),
        ("vhost", SameName),
        ("type", SameName),
        ("durable", SameName),
        ("auto_delete", SameName),
        ("internal", SameName),
        ("arguments", SameName),
        ("policy", SameName),
        ("operator_policy", SameName),
        ("effective_policy_definition", SameName),
        ("message_stats", SameName),
    ],
};

/// Columns of `list_bindings`.
pub const BINDINGS: Listing = Listing {
    default_columns: &[
        "source_name",
        "source_kind",
        "destination_name",
        "destination_kind",
        "routing_key",
        "arguments",
    ],
    mappings: &[
        ("source_name", Field("source")),
        ("source_kind", Constant("exchange")),
        ("destination_name", Field("destination")),
        ("destination_kind", Field("destination_type")),
        ("routing_key", SameName),
        ("arguments", SameName),
        ("vhost", SameName),
        ("source", SameName),
        ("destination", SameName),
        ("destination_type", SameName),
        ("properties_key", SameName),
    ],
};

/// Columns of `list_connections`.
pub const CONNECTIONS: Listing = Listing {
    default_columns: &["user", "peer_host", "peer_port", "state"],
    mappings: &[
        ("pid", Field("name")),
        ("name", SameName),
        ("user_provided_name", SameName),
        ("node", SameName),
        ("type", SameName),
        ("host", SameName),
        ("port", SameName),
        ("peer_host", SameName),
        ("peer_port", SameName),
        ("protocol", SameName),
        ("auth_mechanism", SameName),
        ("user", SameName),
        ("user_who_performed_action", SameName),
        ("vhost", SameName),
        ("timeout", SameName),
        ("frame_max", SameName),
        ("channel_max", SameName),
        ("channels", SameName),
        ("client_properties", SameName),
        ("connected_at", SameName),
        ("state", SameName),
        ("ssl", SameName),
        ("ssl_protocol", SameName),
        ("ssl_cipher", SameName),
        ("ssl_key_exchange", SameName),
        ("ssl_hash", SameName),
        ("peer_cert_subject", SameName),
        ("peer_cert_issuer", SameName),
        ("peer_cert_validity", SameName),
        ("recv_oct", SameName),
        ("recv_oct_details", SameName),
        ("recv_cnt", SameName),
        ("send_oct", SameName),
        ("send_oct_details", SameName),
        ("send_cnt", SameName),
        ("send_pend", SameName),
        (
            "garbage_collection",
            Unsupported("Warren has no garbage collector"),
        ),
        ("reductions", Unsupported("there are no Erlang processes")),
    ],
};

/// Columns of `list_channels`.
pub const CHANNELS: Listing = Listing {
    default_columns: &["pid", "user", "consumer_count", "messages_unacknowledged"],
    mappings: &[
        ("pid", Field("name")),
        ("connection", Field("connection_details.name")),
        ("name", SameName),
        ("number", SameName),
        ("node", SameName),
        ("user", SameName),
        ("vhost", SameName),
        ("state", SameName),
        ("transactional", SameName),
        ("confirm", SameName),
        ("consumer_count", SameName),
        ("messages_unacknowledged", SameName),
        ("messages_uncommitted", SameName),
        ("acks_uncommitted", SameName),
        ("messages_unconfirmed", SameName),
        ("prefetch_count", SameName),
        ("global_prefetch_count", SameName),
        ("message_stats", SameName),
        ("connection_details", SameName),
        ("reductions", Unsupported("there are no Erlang processes")),
    ],
};

/// Columns of `list_consumers`.
pub const CONSUMERS: Listing = Listing {
    default_columns: &[
        "queue_name",
        "channel_pid",
        "consumer_tag",
        "ack_required",
        "prefetch_count",
        "active",
        "arguments",
    ],
    mappings: &[
        ("queue_name", Field("queue.name")),
        ("channel_pid", Field("channel_details.name")),
        ("consumer_tag", SameName),
        ("ack_required", SameName),
        ("prefetch_count", SameName),
        ("active", SameName),
        ("activity_status", SameName),
        ("exclusive", SameName),
        ("arguments", SameName),
        ("queue", SameName),
        ("channel_details", SameName),
    ],
};

/// Columns of `list_vhosts`.
pub const VHOSTS: Listing = Listing {
    default_columns: &["name"],
    mappings: &[
        ("name", SameName),
        ("tracing", SameName),
        ("description", SameName),
        ("tags", Tags),
        ("default_queue_type", SameName),
        ("protected_from_deletion", SameName),
        ("metadata", SameName),
        ("cluster_state", SameName),
    ],
};

/// Columns of `list_users`.
pub const USERS: Listing = Listing {
    default_columns: &["user", "tags"],
    mappings: &[("user", Field("name")), ("tags", Tags)],
};

/// Columns of `list_permissions`.
pub const PERMISSIONS: Listing = Listing {
    default_columns: &["user", "configure", "write", "read"],
    mappings: &[],
};

/// Columns of `list_user_permissions`.
pub const USER_PERMISSIONS: Listing = Listing {
    default_columns: &["vhost", "configure", "write", "read"],
    mappings: &[],
};

/// Columns of `list_topic_permissions`.
pub const TOPIC_PERMISSIONS: Listing = Listing {
    default_columns: &["user", "exchange", "write", "read"],
    mappings: &[],
};

/// Columns of `list_user_topic_permissions`.
pub const USER_TOPIC_PERMISSIONS: Listing = Listing {
    default_columns: &["vhost", "exchange", "write", "read"],
    mappings: &[],
};

/// Columns of `list_policies` and `list_operator_policies`.
pub const POLICIES: Listing = Listing {
    default_columns: &[
        "vhost",
        "name",
        "pattern",
        "apply-to",
        "definition",
        "priority",
    ],
    mappings: &[],
};

/// Columns of `list_parameters`.
pub const PARAMETERS: Listing = Listing {
    default_columns: &["component", "name", "value"],
    mappings: &[("value", Json)],
};

/// Columns of `list_global_parameters`.
pub const GLOBAL_PARAMETERS: Listing = Listing {
    default_columns: &["name", "value"],
    mappings: &[("value", Json)],
};

/// Columns of `list_vhost_limits`.
pub const VHOST_LIMITS: Listing = Listing {
    default_columns: &["vhost", "limits"],
    mappings: &[("limits", Field("value"))],
};

/// Columns of `list_user_limits`.
pub const USER_LIMITS: Listing = Listing {
    default_columns: &["user", "limits"],
    mappings: &[("limits", Field("value"))],
};

/// Columns of `list_feature_flags`.
pub const FEATURE_FLAGS: Listing = Listing {
    default_columns: &["name", "state"],
    mappings: &[],
};

/// Returns the API fields that rows at `path` can have. This allows columns to be validated when a
/// list is empty or an optional field is absent.
pub fn api_fields(path: &str) -> Vec<&'static str> {
    let lists = [
        ("queues", &QUEUES),
        ("exchanges", &EXCHANGES),
        ("bindings", &BINDINGS),
        ("connections", &CONNECTIONS),
        ("channels", &CHANNELS),
        ("consumers", &CONSUMERS),
    ];
    let matching = lists
        .iter()
        .filter(|(kind, _)| path.split('/').any(|part| part == *kind));
    let mappings = matching.flat_map(|(_, listing)| listing.mappings);
    let unrenamed = mappings.filter(|(_, source)| matches!(source, SameName));
    unrenamed.map(|(name, _)| *name).collect()
}

impl Listing {
    fn source(&self, column: &str, rows: &[Value]) -> Result<ColumnSource, Failure> {
        let mapping = self.mappings.iter().find(|(name, _)| *name == column);
        if let Some((_, source)) = mapping {
            return match source {
                Unsupported(alternative) => Err(Failure::Usage(format!(
                    "column '{column}' is not supported in Warren: {alternative}"
                ))),
                SameName | Field(_) | Constant(_) | Tags | Json => Ok(*source),
            };
        }
        let usable = self
            .mappings
            .iter()
            .filter(|(_, s)| !matches!(s, Unsupported(_)));
        let names: Vec<&str> = usable
            .map(|(name, _)| *name)
            .chain(self.default_columns.iter().copied())
            .collect();
        listing::validate_column(column, rows, &names)?;
        Ok(SameName)
    }

    /// Converts API rows to rows with the given rabbitmqctl columns. `plain` selects text
    /// formatting rather than JSON.
    pub fn project_rows(
        &self,
        columns: &[&str],
        rows: &[Value],
        plain: bool,
    ) -> Result<Vec<Value>, Failure> {
        let mut sources = Vec::new();
        for column in columns {
            sources.push((*column, self.source(column, rows)?));
        }
        let shown = rows.iter().map(|row| {
            let fields = sources.iter().map(|(column, source)| {
                let found = |path: &str| output::field(row, path).cloned().unwrap_or_default();
                let value = match source {
                    SameName => found(column),
                    Field(path) => found(path),
                    Constant(text) => Value::from(*text),
                    Tags if plain => bracketed(&found(column)),
                    Json if plain => found(column).to_string().into(),
                    Tags | Json => found(column),
                    Unsupported(_) => Value::Null,
                };
                ((*column).to_owned(), value)
            });
            Value::Object(fields.collect())
        });
        Ok(shown.collect())
    }
}

fn bracketed(tags: &Value) -> Value {
    let tags: Vec<&str> = tags
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    Value::from(format!("[{}]", tags.join(", ")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    #[test]
    fn rows_use_rabbitmqctl_column_names() {
        let binding = json!({"source": "", "destination": "q", "destination_type": "queue", "routing_key": "q", "arguments": {}});
        let shown = BINDINGS
            .project_rows(BINDINGS.default_columns, &[binding], true)
            .unwrap();
        assert_eq!(
            shown,
            [
                json!({"source_name": "", "source_kind": "exchange", "destination_name": "q", "destination_kind": "queue", "routing_key": "q", "arguments": {}})
            ]
        );
        let user = json!({"name": "a", "tags": ["x", "y"]});
        let shown = |plain| {
            USERS
                .project_rows(USERS.default_columns, std::slice::from_ref(&user), plain)
                .unwrap()[0]["tags"]
                .clone()
        };
        assert_eq!(
            (shown(true), shown(false)),
            (json!("[x, y]"), json!(["x", "y"]))
        );
    }

    #[test]
    fn unsupported_column_suggests_alternative() {
        let error_for = |listing: &Listing, column: &str| {
            listing
                .project_rows(&[column], &[], true)
                .unwrap_err()
                .to_string()
        };
        assert!(error_for(&QUEUES, "slave_pids").contains("quorum_status"));
        assert!(error_for(&QUEUES, "mesages").contains("did you mean 'messages'?"));
        assert!(QUEUES.project_rows(&["policy"], &[], true).is_ok());
    }
}
