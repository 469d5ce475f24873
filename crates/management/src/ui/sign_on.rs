//! The routes through which the management UI's users log in at an identity provider. They need no
//! authentication and keep no state, so each request may reach a different node.

use crate::error::Error;
use crate::server::extract::{JsonBody, NodeState};
use axum::Json;
use axum::extract::State;
use axum::http::{Uri, header};
use axum::response::{IntoResponse, Redirect};
use serde::Serialize;
use serde_json::{Value, json};
use warren_api_types::login::{SignOn, SignOnTokens};
use warren_auth::BackendError;
use warren_auth::sign_on::{Grant, SingleSignOn};
use warren_node::Node;

/// `GET /api/auth`: describes how to log in, with RabbitMQ's fields.
pub(crate) async fn settings(State(node): NodeState) -> Json<Value> {
    let auth = &node.settings().auth;
    let Some(client) = auth.sign_on.as_ref().map(|sign_on| sign_on.client()) else {
        return Json(json!({"oauth_enabled": false}));
    };
    let id = &client.resource_server_id;
    Json(json!({
        "oauth_enabled": true,
        "oauth_client_id": client.client_id,
        "oauth_disable_basic_auth": auth.disable_basic_auth || !client.password_form,
        "oauth_resource_servers": {
            id: {"id": id, "oauth_provider_url": client.provider_url, "oauth_metadata_url": client.metadata_url},
        },
    }))
}

/// `POST /api/auth/sso/authorize`: starts a login.
pub(crate) async fn authorize(
    State(node): NodeState,
    body: JsonBody,
) -> Result<impl IntoResponse, Error> {
    let request = sign_on(&node)?.begin(body.required_str("ui_url")?).await;
    let request = request.map_err(to_error)?;
    Ok(uncached(SignOn {
        url: request.url,
        state: request.state,
        verifier: request.verifier,
    }))
}

/// `POST /api/auth/sso/token`: exchanges an authorization code or a refresh token for tokens.
pub(crate) async fn token(
    State(node): NodeState,
    body: JsonBody,
) -> Result<impl IntoResponse, Error> {
    let sign_on = sign_on(&node)?;
    let grant = match body.optional_str("refresh_token")? {
        Some(token) => Grant::Refresh(token),
        None => Grant::Code {
            code: body.required_str("code")?,
            verifier: body.required_str("verifier")?,
        },
    };
    let tokens = sign_on.redeem(body.required_str("ui_url")?, grant).await;
    let tokens = tokens.map_err(to_error)?;
    Ok(uncached(SignOnTokens {
        access_token: tokens.access_token,
        refresh_token: tokens.refresh_token,
        expires_in: tokens.expires_in_s,
        logout_url: tokens.logout_url,
    }))
}

/// Passes the provider's response on to the UI. The relative address keeps a proxy's path prefix.
pub(crate) async fn callback(uri: Uri) -> Redirect {
    Redirect::to(&format!("../../?{}", uri.query().unwrap_or_default()))
}

fn sign_on(node: &Node) -> Result<&dyn SingleSignOn, Error> {
    let sign_on = node.settings().auth.sign_on.as_deref();
    sign_on.ok_or_else(|| Error::not_found("single sign-on is not configured"))
}

fn uncached(body: impl Serialize) -> impl IntoResponse {
    ([(header::CACHE_CONTROL, "no-store")], Json(body))
}

fn to_error(error: BackendError) -> Error {
    match error {
        BackendError::Refused(reason) | BackendError::Rejected(reason) => {
            Error::bad_request(reason)
        }
        BackendError::Unavailable(reason) => {
            tracing::warn!(reason, "identity provider is unavailable");
            Error::unavailable("the identity provider is unavailable; the node's log has the cause")
        }
    }
}
