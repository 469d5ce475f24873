//! The `progress` field of the shovels and upstreams in a backup. An import ignores it, because it is
//! valid only together with the backup's messages.

use super::request::{Options, QueueList};
use crate::auth::access;
use crate::error::Error;
use crate::limits::CHANGE_TIMEOUT;
use crate::server::extract::NodeState;
use axum::extract::State;
use axum::http::StatusCode;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use warren_model::Command;
use warren_model::command::ParameterKey;
use warren_model::link::{LinkAction, LinkChange, RestoredLink, StreamPosition, is_startable};
use warren_routing::{LinkProgress, Table};

const FIELD: &str = "progress";
const CONCURRENT_PROPOSALS_MAX: usize = 64;

#[derive(Serialize, Deserialize, Default, PartialEq)]
struct ProgressJson {
    remaining: Option<u64>,
    /// See [`StreamPosition`] for this field and the next.
    source: Option<[u64; 2]>,
    offset: Option<u64>,
    downstream_name: Option<String>,
}

/// Adds a link's progress to the row of its parameter.
pub(crate) fn with_progress(table: &Table, mut row: Value) -> Value {
    let key = key_of(&row);
    let LinkProgress {
        position,
        downstream_name,
        ..
    } = table.link_progress(&key).cloned().unwrap_or_default();
    let progress = ProgressJson {
        remaining: table.link_state(&key).and_then(|state| state.remaining),
        source: position.map(|position| position.source),
        offset: position.and_then(|position| position.offset),
        downstream_name,
    };
    if progress != ProgressJson::default() {
        row[FIELD] = json!(progress);
    }
    row
}

/// Restores the progress of the parameters in the request, which must have been imported.
pub(super) async fn restore(
    State(node): NodeState,
    _: Options,
    list: QueueList,
) -> Result<StatusCode, Error> {
    let rows = list
        .definitions
        .as_ref()
        .and_then(|body| body.0.get("parameters")?.as_array());
    let mut commands = Vec::new();
    for row in rows.into_iter().flatten() {
        commands.extend(command_for(&node.metadata().table().read(), row)?);
    }
    let actor = access::current_actor();
    // A refusal means that another request has changed the parameter, which ends its progress.
    let proposals = stream::iter(commands)
        .map(|command| node.propose_for(&|| actor.clone(), command, CHANGE_TIMEOUT))
        .buffer_unordered(CONCURRENT_PROPOSALS_MAX);
    proposals
        .map_ok(drop)
        .try_collect::<()>()
        .await
        .map_err(|error| {
            Error::unavailable(format!("failed to restore the progress of a link: {error}"))
        })?;
    Ok(StatusCode::NO_CONTENT)
}

fn command_for(table: &Table, row: &Value) -> Result<Option<Command>, Error> {
    let parameter = key_of(row);
    let progress = ProgressJson::deserialize(&row[FIELD]).map_err(|error| {
        Error::bad_request(format!("invalid {FIELD} of '{}': {error}", parameter.name))
    })?;
    let is_saved_value =
        |text: &&str| serde_json::from_str::<Value>(text).is_ok_and(|value| value == row["value"]);
    let value = table.parameter(&parameter).filter(is_saved_value);
    let Some(value) = value.filter(|_| is_startable(&parameter.component)) else {
        return Ok(None);
    };
    let offset = progress.offset;
    let action = LinkAction::Restore(Box::new(RestoredLink {
        value: value.to_owned(),
        remaining: progress.remaining,
        position: progress
            .source
            .map(|source| StreamPosition { source, offset }),
        downstream_name: progress.downstream_name,
    }));
    Ok(Some(Command::ChangeLink(Box::new(LinkChange {
        parameter,
        action,
    }))))
}

fn key_of(row: &Value) -> ParameterKey {
    let [vhost, component, name] =
        ["vhost", "component", "name"].map(|key| row[key].as_str().unwrap_or_default().to_owned());
    ParameterKey {
        vhost,
        component,
        name,
    }
}
