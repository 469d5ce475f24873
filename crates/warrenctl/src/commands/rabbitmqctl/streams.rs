//! The commands of rabbitmq-streams.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::columns::ColumnSource::{Field, SameName};
use super::columns::Listing;
use super::command::{AllColumns, Columns, QueueInVhost};
use super::{Context, Options, VhostResource, listing, print_listing, queue};
use crate::client::{Method, segment};
use crate::failure::Failure;
use crate::units;

const SUPER_STREAMS: &str = "stream/super-streams";

const CONNECTIONS: Listing = Listing {
    default_columns: &["node", "conn_name"],
    mappings: &[
        ("conn_name", Field("name")),
        ("pid", Field("name")),
        ("connection_state", Field("state")),
        ("heartbeat", Field("timeout")),
        ("host", SameName),
        ("port", SameName),
        ("peer_host", SameName),
        ("peer_port", SameName),
        ("user", SameName),
        ("vhost", SameName),
        ("ssl", SameName),
        ("auth_mechanism", SameName),
        ("frame_max", SameName),
        ("client_properties", SameName),
        ("connected_at", SameName),
    ],
};

const PUBLISHERS: Listing = Listing {
    default_columns: &[
        "publisher_id",
        "stream",
        "reference",
        "messages_published",
        "messages_confirmed",
        "messages_errored",
    ],
    mappings: &[
        ("connection_pid", Field("connection_details.name")),
        ("node", Field("connection_details.node")),
        ("stream", Field("queue.name")),
        ("messages_published", Field("published")),
        ("messages_confirmed", Field("confirmed")),
        ("messages_errored", Field("errored")),
    ],
};

const CONSUMERS: Listing = Listing {
    default_columns: &[
        "subscription_id",
        "stream",
        "messages_consumed",
        "offset",
        "offset_lag",
        "credits",
        "active",
        "activity_status",
        "properties",
    ],
    mappings: &[
        ("connection_pid", Field("connection_details.name")),
        ("node", Field("connection_details.node")),
        ("stream", Field("queue.name")),
        ("messages_consumed", Field("consumed")),
    ],
};

const GROUPS: Listing = Listing {
    default_columns: &["stream", "reference", "consumers"],
    mappings: &[],
};

const GROUP_CONSUMERS: Listing = Listing {
    default_columns: &["subscription_id", "connection_name", "state"],
    mappings: &[("connection_name", Field("connection_details.name"))],
};

const TRACKING: Listing = Listing {
    default_columns: &["type", "name", "tracking_value"],
    mappings: &[],
};

/// The commands for streams.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub enum Streams {
    /// Create a super stream, as rabbitmq-streams does.
    #[command(after_help = "Example: warrenctl add_super_stream invoices --partitions 3")]
    AddSuperStream(NewSuperStream),
    /// Delete a super stream and its partitions.
    #[command(after_help = "Example: warrenctl delete_super_stream invoices")]
    DeleteSuperStream(QueueInVhost),
    /// Show a stream's replicas and their leader.
    #[command(after_help = "Example: warrenctl stream_status events")]
    StreamStatus(QueueInVhost),
    /// List the connections of the stream protocol.
    #[command(after_help = "Example: warrenctl list_stream_connections conn_name user")]
    ListStreamConnections(AllColumns),
    /// List the publishers of the stream protocol.
    #[command(after_help = "Example: warrenctl list_stream_publishers -p /")]
    ListStreamPublishers(Columns),
    /// List the consumers of the stream protocol.
    #[command(after_help = "Example: warrenctl list_stream_consumers -p /")]
    ListStreamConsumers(Columns),
    /// List the groups of single active stream consumers.
    #[command(after_help = "Example: warrenctl list_stream_consumer_groups -p /")]
    ListStreamConsumerGroups(Columns),
    /// List the consumers in one group.
    #[command(
        after_help = "Example: warrenctl list_stream_group_consumers --stream s --reference a"
    )]
    ListStreamGroupConsumers {
        /// Stream name.
        #[arg(long)]
        stream: String,
        /// Group name.
        #[arg(long)]
        reference: String,
        #[command(flatten)]
        selection: Columns,
    },
    /// List a stream's stored offsets and publisher sequences.
    #[command(after_help = "Example: warrenctl list_stream_tracking events --offset")]
    ListStreamTracking(Tracking),
}

/// Arguments of `add_super_stream`.
#[derive(Debug, Args)]
pub struct NewSuperStream {
    #[command(flatten)]
    stream: QueueInVhost,
    /// Number of partitions.
    #[arg(long, default_value_t = 3)]
    partitions: u32,
    /// Comma-separated binding keys, one for each partition.
    #[arg(long, alias = "routing-keys", conflicts_with = "partitions")]
    binding_keys: Option<String>,
    /// Maximum size of a partition, such as 20gb.
    #[arg(long, value_name = "SIZE", value_parser = units::size::<u64>)]
    max_length_bytes: Option<u64>,
    /// Maximum age of messages, such as 7d or P7D.
    #[arg(long, value_name = "DURATION", value_parser = units::max_age)]
    max_age: Option<String>,
    /// Size of a segment, such as 500mb.
    #[arg(long, value_name = "SIZE", value_parser = units::size::<u64>)]
    stream_max_segment_size_bytes: Option<u64>,
    /// Placement of the leaders: client-local or balanced.
    #[arg(long)]
    leader_locator: Option<String>,
    /// Number of replicas.
    #[arg(long)]
    initial_cluster_size: Option<u32>,
}

/// Arguments of `list_stream_tracking`.
#[derive(Debug, Args)]
pub struct Tracking {
    #[command(flatten)]
    stream: QueueInVhost,
    /// List both kinds (the default).
    #[arg(long, conflicts_with_all = ["offset", "writer"])]
    all: bool,
    /// List only stored offsets.
    #[arg(long, conflicts_with = "writer")]
    offset: bool,
    /// List only publisher sequences.
    #[arg(long)]
    writer: bool,
}

/// Runs one of these commands.
pub fn run(context: &Context, command: &Streams, options: &Options) -> Result<(), Failure> {
    let print = |rows: Vec<Value>, listing: &Listing, requested: &[String]| {
        print_listing(
            context,
            options,
            &rows.into(),
            "/api/stream",
            listing,
            requested,
        )
    };
    let fetch = |kind: &str| -> Result<Vec<Value>, Failure> {
        let path = format!("/api/stream/{kind}");
        Ok(listing::rows(&context.client.get(&path, &[])?, &path)?.to_vec())
    };
    let in_vhost =
        |kind: &str, of: &Columns| fetch(&format!("{kind}/{}", segment(&of.vhost.vhost)));
    match command {
        Streams::AddSuperStream(new) => add_super_stream(context, new),
        Streams::DeleteSuperStream(stream) => {
            let path = VhostResource::from(stream).path(SUPER_STREAMS);
            context.delete_resource(&path, &format!("super stream '{}'", stream.name))
        }
        Streams::StreamStatus(stream) => queue::quorum_status(context, &stream.into()),
        Streams::ListStreamConnections(all) => {
            print(fetch("connections")?, &CONNECTIONS, &all.show)
        }
        Streams::ListStreamPublishers(of) => {
            print(in_vhost("publishers", of)?, &PUBLISHERS, &of.show)
        }
        Streams::ListStreamConsumers(of) => print(in_vhost("consumers", of)?, &CONSUMERS, &of.show),
        Streams::ListStreamConsumerGroups(of) => {
            print(groups(&in_vhost("consumers", of)?), &GROUPS, &of.show)
        }
        Streams::ListStreamGroupConsumers {
            stream,
            reference,
            selection,
        } => {
            let members = group_members(in_vhost("consumers", selection)?, stream, reference)?;
            print(members, &GROUP_CONSUMERS, &selection.show)
        }
        Streams::ListStreamTracking(wanted) => print(tracking(context, wanted)?, &TRACKING, &[]),
    }
}

fn add_super_stream(context: &Context, new: &NewSuperStream) -> Result<(), Failure> {
    let settings = [
        ("max-length-bytes", json!(new.max_length_bytes)),
        ("max-age", json!(new.max_age)),
        (
            "stream-max-segment-size-bytes",
            json!(new.stream_max_segment_size_bytes),
        ),
        ("queue-leader-locator", json!(new.leader_locator)),
        ("initial-cluster-size", json!(new.initial_cluster_size)),
    ];
    let given = settings.into_iter().filter(|(_, value)| !value.is_null());
    let mut body = json!({"arguments": Value::from_iter(given)});
    match &new.binding_keys {
        Some(keys) => body["binding-keys"] = json!(keys),
        None => body["partitions"] = json!(new.partitions),
    }
    let path = VhostResource::from(&new.stream).path(SUPER_STREAMS);
    let done = format!("super stream '{}' declared", new.stream.name);
    context.send_change(Method::Put, &path, Some(&body), &done)
}

/// Returns the stream and the name of a consumer's group, if it is in one.
fn group_of(consumer: &Value) -> Option<(&str, &str)> {
    let group = consumer["queue"]["name"]
        .as_str()
        .zip(consumer["properties"]["name"].as_str());
    group.filter(|_| consumer["activity_status"] != "up")
}

fn groups(consumers: &[Value]) -> Vec<Value> {
    let mut sizes = BTreeMap::<_, usize>::new();
    for group in consumers.iter().filter_map(group_of) {
        *sizes.entry(group).or_default() += 1;
    }
    let row =
        |((stream, name), size)| json!({"stream": stream, "reference": name, "consumers": size});
    sizes.into_iter().map(row).collect()
}

fn group_members(mut all: Vec<Value>, stream: &str, name: &str) -> Result<Vec<Value>, Failure> {
    all.retain(|consumer| group_of(consumer) == Some((stream, name)));
    if all.is_empty() {
        return Err(Failure::Data(format!(
            "stream '{stream}' has no consumer group '{name}'"
        )));
    }
    for consumer in &mut all {
        let state = if consumer["active"] == true {
            "active"
        } else {
            "waiting"
        };
        consumer["state"] = format!("{state} (connected)").into();
    }
    Ok(all)
}

fn tracking(context: &Context, wanted: &Tracking) -> Result<Vec<Value>, Failure> {
    let path = VhostResource::from(&wanted.stream).path("stream") + "/tracking";
    let (response, mut rows) = (context.client.get(&path, &[])?, Vec::new());
    for (kind, is_wanted) in [("offset", !wanted.writer), ("writer", !wanted.offset)] {
        let entries = response[format!("{kind}s")].as_object();
        for (name, value) in entries.filter(|_| is_wanted).into_iter().flatten() {
            rows.push(json!({"type": kind, "name": name, "tracking_value": value}));
        }
    }
    Ok(rows)
}
