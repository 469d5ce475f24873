//! Handlers that change the arguments of a queue or an exchange in place.
//!
//! The response is the update's preview. An update that may lose messages needs `allow_loss`.

use super::effects;
use crate::api::preview::{ChangeSet, preview};
use crate::api::propose_change;
use crate::auth::access::Access;
use crate::error::Error;
use crate::json::arguments;
use crate::names::exchange_name;
use crate::server::extract::{JsonBody, NodeState, PathParams, QueryParams};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::{Extension, Json};
use serde_json::Value;
use warren_api_types::preview::Preview;
use warren_model::command::Destination;
use warren_model::update::ArgumentUpdate;
use warren_model::{Command, Definition};
use warren_node::{Node, ReorderError};
use warren_routing::Table;

type UpdateResponse = Result<(HeaderMap, Json<Preview>), Error>;

pub(super) async fn queue(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    parameters: QueryParams,
    body: JsonBody,
) -> UpdateResponse {
    update(
        &node,
        &access,
        &vhost,
        Destination::Queue(name),
        &parameters,
        &body,
    )
    .await
}

pub(super) async fn exchange(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    parameters: QueryParams,
    body: JsonBody,
) -> UpdateResponse {
    let target = Destination::Exchange(exchange_name(&name).to_owned());
    update(&node, &access, &vhost, target, &parameters, &body).await
}

async fn update(
    node: &Node,
    access: &Access,
    vhost: &str,
    target: Destination,
    parameters: &QueryParams,
    body: &JsonBody,
) -> UpdateResponse {
    let is_dry_run = parameters.flag("dry_run")?;
    let allows_loss = parameters.flag("allow_loss")?;
    let (set, remove) = (body.arguments()?, removed_names(body)?);
    // Even a request that is invalid or changes nothing needs the configure permission.
    let empty = ArgumentUpdate {
        vhost: vhost.to_owned(),
        target: target.clone(),
        expected: Vec::new(),
        arguments: Vec::new(),
    };
    node.access()
        .check_change(&access.principal, &Command::UpdateArguments(empty.into()))
        .await?;
    let (planned, headers, mut warnings) = {
        let table = node.metadata().table().read();
        let mut wanted = table.edited_definition(vhost, &target, &set, &remove)?;
        set_properties(&mut wanted, body)?;
        (
            table.plan_update(&wanted)?,
            effects::without_effect_header(&wanted, table.level()),
            absent_names(&table, vhost, &target, &remove),
        )
    };
    let Some(update) = planned.map(Box::new) else {
        return Ok((
            headers,
            Json(Preview {
                warnings,
                ..Preview::default()
            }),
        ));
    };
    let command = Command::UpdateArguments(update.clone());
    node.access()
        .check_change(&access.principal, &command)
        .await?;
    let changes = ChangeSet {
        put: &[Definition::Arguments(update)],
        remove: &[],
    };
    node.admin().check_reordering(changes.put).await?;
    let mut preview = preview(node, changes).await;
    preview.warnings.append(&mut warnings);
    if !is_dry_run {
        if !allows_loss {
            refuse_losses(&preview)?;
        }
        propose_change(node, command).await?;
    }
    Ok((headers, Json(preview)))
}

fn removed_names(body: &JsonBody) -> Result<Vec<String>, Error> {
    let listed = body.0.get("remove").cloned().unwrap_or_default();
    let names: Option<Vec<String>> = serde_json::from_value(listed)
        .map_err(|_| Error::bad_request("remove must be a list of argument names"))?;
    let (names, set) = (
        names.unwrap_or_default(),
        body.0.get("arguments").unwrap_or(&Value::Null),
    );
    if let Some(name) = names.iter().find(|name| set.get(name.as_str()).is_some()) {
        return Err(Error::bad_request(format!(
            "argument '{name}' is both set and removed"
        )));
    }
    Ok(names)
}

/// Warns of removals that may be misspelled. They are no error, so that an update can be repeated.
fn absent_names(
    table: &Table,
    vhost: &str,
    target: &Destination,
    remove: &[String],
) -> Vec<String> {
    let stored = match target {
        Destination::Queue(name) => table.queue(vhost, name).map(|queue| queue.arguments),
        Destination::Exchange(name) => table.exchange(vhost, name).map(|found| found.arguments),
    };
    let stored = arguments::to_json(stored.unwrap_or_default());
    remove
        .iter()
        .filter(|name| stored.get(name.as_str()).is_none())
        .take(Preview::OBJECTS_MAX)
        .map(|name| format!("there is no argument '{name}' to remove"))
        .collect()
}

/// Takes over the other fields of a declaration, so that a change of one is refused with its reason.
fn set_properties(wanted: &mut Definition, body: &JsonBody) -> Result<(), Error> {
    for field in body.0.keys() {
        match (field.as_str(), &mut *wanted) {
            ("arguments" | "remove", _) => {}
            ("durable", Definition::Queue(queue)) => queue.durable = body.flag(field)?,
            ("auto_delete", Definition::Queue(queue)) => queue.auto_delete = body.flag(field)?,
            ("durable", Definition::Exchange(exchange)) => exchange.durable = body.flag(field)?,
            ("auto_delete", Definition::Exchange(exchange)) => {
                exchange.auto_delete = body.flag(field)?
            }
            ("internal", Definition::Exchange(exchange)) => exchange.internal = body.flag(field)?,
            ("type", Definition::Exchange(exchange)) => {
                exchange.kind = body.required_str(field)?.into()
            }
            _ => {
                return Err(Error::bad_request(format!(
                    "unknown field '{field}': use arguments or remove"
                )));
            }
        }
    }
    Ok(())
}

fn refuse_losses(preview: &Preview) -> Result<(), Error> {
    let mut losses = preview.queues.iter();
    match losses.find(|loss| loss.needs_consent()) {
        None => Ok(()),
        Some(loss) => Err(Error::new(
            StatusCode::CONFLICT,
            "conflict",
            format!(
                "nothing was updated, because {loss}; to accept that, use --allow-loss or ?allow_loss=true"
            ),
        )),
    }
}

impl From<ReorderError> for Error {
    fn from(error: ReorderError) -> Self {
        let reason = format!("nothing was changed: {error}");
        match error {
            ReorderError::TooLarge { .. } => Self::new(StatusCode::CONFLICT, "conflict", reason),
            ReorderError::Unresponsive(_) => Self::unavailable(reason),
        }
    }
}
