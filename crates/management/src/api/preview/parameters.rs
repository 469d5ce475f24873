//! Previews setting or deleting a shovel, an upstream or a set of upstreams.

use super::{ChangeSet, preview};
use crate::api::links::control::{put_commands, stored_value};
use crate::api::topology::parameters::parameter_key;
use crate::auth::access::Access;
use crate::error::Error;
use crate::server::extract::{JsonBody, NodeState, PathParams};
use axum::extract::State;
use axum::{Extension, Json};
use serde_json::Value;
use warren_api_types::preview::Preview;
use warren_model::Definition;
use warren_model::command::ParameterKey;
use warren_model::link::{UPSTREAM_SET, is_startable};

pub(super) async fn put(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(names): PathParams<(String, String, String)>,
    body: JsonBody,
) -> Result<Json<Preview>, Error> {
    let (parameter, value) = (
        link_parameter(names)?,
        body.0.get("value").unwrap_or(&Value::Null),
    );
    put_commands(&node, &access, &parameter, value).await?;
    let value = value.to_string();
    let changes = ChangeSet {
        put: &[Definition::Parameter { parameter, value }],
        remove: &[],
    };
    Ok(Json(preview(&node, changes).await))
}

pub(super) async fn delete(
    State(node): NodeState,
    PathParams(names): PathParams<(String, String, String)>,
) -> Result<Json<Preview>, Error> {
    let parameter = link_parameter(names)?;
    let value = stored_value(&node, &parameter)?;
    let changes = ChangeSet {
        put: &[],
        remove: &[Definition::Parameter { parameter, value }],
    };
    Ok(Json(preview(&node, changes).await))
}

fn link_parameter(names: (String, String, String)) -> Result<ParameterKey, Error> {
    let key = parameter_key(names);
    if !is_startable(&key.component) && key.component != UPSTREAM_SET {
        return Err(Error::bad_request(
            "only shovels, upstreams and their sets have a preview",
        ));
    }
    Ok(key)
}
