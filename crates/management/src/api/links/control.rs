//! Handlers that start, pause, edit, restart and delete shovels and federation links.

use super::{authorize, backlogs};
use crate::api::propose_change;
use crate::api::topology::parameters::{as_seen_by, check_value_depth, parameter_json};
use crate::auth::access::Access;
use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{JsonBody, NodeState, PathParams};
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde_json::Value;
use warren_links::{Link, LinkId, LinkKind, Parameter, Runner, hide_credentials, plan};
use warren_model::Command;
use warren_model::author::{Author, AuthoredChange};
use warren_model::command::ParameterKey;
use warren_model::link::{LinkAction, LinkChange, ProgressChange, is_startable};
use warren_node::Node;

/// The parameter component that a route manages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Component(pub(crate) &'static str);

impl Component {
    fn key(self, (vhost, name): (String, String)) -> ParameterKey {
        ParameterKey {
            vhost,
            component: self.0.to_owned(),
            name,
        }
    }
}

/// Returns the command that starts a shovel or upstream with the rights of `author`.
pub(super) fn start(author: Author, parameter: ParameterKey, action: LinkAction) -> Command {
    let change = AuthoredChange::Link(LinkChange { parameter, action });
    authorize::with_author(author, change)
}

/// Validates and authorizes a parameter that is about to be set. If it defines links, returns the
/// commands that set and start it.
pub(crate) async fn put_commands(
    node: &Node,
    access: &Access,
    key: &ParameterKey,
    value: &Value,
) -> Result<Option<Vec<Command>>, Error> {
    if check_start(node, access, key, value).await?.is_none() {
        return Ok(None);
    }
    let (author, value) = (authorize::author_of(node, access).await?, value.to_string());
    let put = AuthoredChange::Parameter(key.clone(), value.clone());
    authorize::check_limits(node, &author, &put).await?;
    Ok(Some(if is_startable(&key.component) {
        let action = LinkAction::Start { value };
        vec![put.into(), start(author, key.clone(), action)]
    } else {
        vec![authorize::with_author(author, put)]
    }))
}

/// Returns the valid and permitted parameter, or `None` if its component does not define links.
async fn check_start(
    node: &Node,
    access: &Access,
    key: &ParameterKey,
    value: &Value,
) -> Result<Option<Parameter>, Error> {
    let Some(parameter) = Parameter::parse(&key.component, value) else {
        return Ok(None);
    };
    let invalid = |error| Error::bad_request(format!("Validation failed: {error}"));
    let parameter = parameter.map_err(invalid)?;
    parameter
        .check_allowed(&node.settings().links)
        .map_err(invalid)?;
    authorize::check_permissions(node, access, &key.vhost, &parameter).await?;
    Ok(Some(parameter))
}

pub(crate) fn stored_value(node: &Node, key: &ParameterKey) -> Result<String, Error> {
    let table = node.metadata().table().read();
    let value = table.parameter(key).map(str::to_owned);
    value.ok_or_else(|| not_found(key))
}

fn not_found(key: &ParameterKey) -> Error {
    Error::not_found(format!(
        "no {} '{}' in vhost '{}'",
        key.component, key.name, key.vhost
    ))
}

pub(crate) async fn resume(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    Extension(component): Extension<Component>,
    PathParams(names): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    let key = component.key(names);
    let value = stored_value(&node, &key)?;
    let mut json = serde_json::from_str(&value).unwrap_or_default();
    if let Some(parameter) = check_start(&node, &access, &key, &json).await? {
        let author = match !access.is_administrator() && hide_credentials(&mut json) {
            true => author_of_credentials(&node, &access, &key).await?,
            false => authorize::author_after_resume(&node, &access, &key, &parameter).await?,
        };
        let resume = AuthoredChange::Link(LinkChange {
            parameter: key,
            action: LinkAction::Resume { value },
        });
        if !access.is_administrator() {
            authorize::check_limits(&node, &author, &resume).await?;
        }
        propose_change(&node, authorize::with_author(author, resume)).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the author of a link with credentials, once a policymaker has resumed it. Taking the link
/// over would let that user read them.
async fn author_of_credentials(
    node: &Node,
    caller: &Access,
    key: &ParameterKey,
) -> Result<Author, Error> {
    let current = node
        .metadata()
        .table()
        .read()
        .parameter_author(key)
        .cloned();
    match current {
        // A token's owner renews the link's scopes in this way.
        Some(author) if node.access().is_author(&caller.principal, &author) => {
            authorize::author_of(node, caller).await
        }
        Some(author) => Ok(author),
        None => Err(Error::bad_request(
            "the link has credentials and no recorded author; let an administrator resume it, or set it again with your own",
        )),
    }
}

pub(crate) async fn pause(
    State(node): NodeState,
    Extension(component): Extension<Component>,
    PathParams(names): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    let key = component.key(names);
    stored_value(&node, &key)?;
    propose_change(&node, pause_command(key)).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn pause_command(parameter: ParameterKey) -> Command {
    let action = LinkAction::Pause;
    Command::ChangeLink(Box::new(LinkChange { parameter, action }))
}

pub(crate) async fn get_shovel(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<Json<Value>, Error> {
    let key = LinkId::shovel(&vhost, &name).parameter();
    // The value and its author are read under one lock, because an edit replaces both.
    let table = node.metadata().table().read();
    let value = table.parameter(&key).ok_or_else(|| not_found(&key))?;
    let row = parameter_json((&key, value));
    Ok(Json(as_seen_by(&node, &table, &access, row)))
}

/// Replaces the definition of an existing shovel. Unlike setting its parameter, this neither starts a
/// paused shovel nor creates one that has finished.
///
/// The request has the whole definition and the caller becomes its author, so an edit inherits no
/// credentials and no rights.
pub(crate) async fn edit_shovel(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    let key = LinkId::shovel(&vhost, &name).parameter();
    check_value_depth(&body)?;
    let value = body.required("value")?;
    check_start(&node, &access, &key, value).await?;
    backlogs::check_edit_keeps_backlog(&node, &key, value).await?;
    let (author, value) = (
        authorize::author_of(&node, &access).await?,
        value.to_string(),
    );
    let put = AuthoredChange::Parameter(key.clone(), value.clone());
    authorize::check_limits(&node, &author, &put).await?;
    stored_value(&node, &key)?;
    let state = node.metadata().table().read().link_state(&key);
    let commands = if state.is_some_and(|state| !state.paused) {
        [put.into(), start(author, key, LinkAction::Start { value })]
    } else {
        // Pause first, because the new value may be an earlier one that still counts as started.
        [pause_command(key), authorize::with_author(author, put)]
    };
    for command in commands {
        propose_change(&node, command).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Deletes a shovel. As in RabbitMQ, it need not exist.
pub(crate) async fn delete_shovel(
    State(node): NodeState,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    let key = LinkId::shovel(&vhost, &name).parameter();
    propose_change(&node, Command::DeleteParameter(key)).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn restart_shovel(
    State(node): NodeState,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    let mut links = plan(node.admin().forwarding().host(), Some(&vhost)).await;
    let link = links.remove_entry(&LinkId::shovel(&vhost, &name));
    let link =
        link.ok_or_else(|| Error::not_found(format!("no shovel '{name}' in vhost '{vhost}'")))?;
    restart(&node, link).await
}

/// Restarts a federation link. The node in the path is ignored, because the link may have moved.
pub(crate) async fn restart_federation_link(
    State(node): NodeState,
    PathParams((vhost, id, _)): PathParams<(String, String, String)>,
) -> Result<StatusCode, Error> {
    let mut links = plan(node.admin().forwarding().host(), Some(&vhost))
        .await
        .into_iter();
    let wanted = u32::from_str_radix(&id, 16).ok();
    let link =
        links.find(|(link, _)| link.kind != LinkKind::Shovel && Some(link.short()) == wanted);
    let link = link
        .ok_or_else(|| Error::not_found(format!("no federation link '{id}' in vhost '{vhost}'")))?;
    restart(&node, link).await
}

async fn restart(node: &Node, (id, link): (LinkId, Link)) -> Result<StatusCode, Error> {
    if link.runner == Runner::Paused {
        return Err(Error::bad_request("the link is paused; resume it instead"));
    }
    let (parameter, short_id) = (id.parameter(), id.short());
    let is_halted = node
        .metadata()
        .table()
        .read()
        .link_progress(&parameter)
        .is_some_and(|progress| progress.halts.contains_key(&short_id));
    if is_halted {
        let action = LinkAction::Store {
            revision: link.revision,
            change: ProgressChange::ClearHalt { link: short_id }.into(),
        };
        let clear = LinkChange { parameter, action };
        propose_change(node, Command::ChangeLink(Box::new(clear))).await?;
    }
    // A link that has not started yet needs no restart.
    if let Some(runner) = link.runner.node(node.admin().forwarding().host()) {
        let restarted = node.admin().restart_link(runner, id, PEER_TIMEOUT).await;
        restarted.ok_or_else(|| Error::unavailable("the link's node is not responding"))?;
    }
    Ok(StatusCode::NO_CONTENT)
}
