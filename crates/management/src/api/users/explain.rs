//! `POST /api/auth/explain`: tries a login, and reports what each backend made of it.

use crate::auth::access::HttpLogin;
use crate::error::Error;
use crate::server::extract::{JsonBody, NodeState};
use axum::extract::State;
use axum::{Extension, Json};
use tokio::time::Instant;
use warren_api_types::login::{BackendResult, LoginReport, UserRights};
use warren_auth::{BackendError, Credentials};
use warren_node::{Node, Principal};

/// Explains a `token`, a `user` with a `password`, or the permissions of a `user` alone.
pub(crate) async fn explain(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    body: JsonBody,
) -> Result<Json<LoginReport>, Error> {
    let [token, user, password] = ["token", "user", "password"].map(|key| body.optional_str(key));
    let credentials = match (token?, user?, password?) {
        (Some(token), None, None) => Credentials::Token(token),
        (None, Some(user), None) => Credentials::Verified(user),
        (None, Some(user), Some(password)) => node
            .access()
            .credentials(user.as_bytes(), password.as_bytes()),
        _ => {
            return Err(Error::bad_request(
                "give either a token, or a user with an optional password",
            ));
        }
    };
    let report = node
        .access()
        .explain_login(credentials, login.peer.ip())
        .await;
    let outcome = |backend: &str, result: &str, details| BackendResult {
        backend: backend.to_owned(),
        result: result.to_owned(),
        details,
    };
    let refusals = report
        .refusals
        .into_iter()
        .map(|(backend, error)| match error {
            BackendError::Refused(why) | BackendError::Rejected(why) => {
                outcome(backend, "refused", vec![why])
            }
            BackendError::Unavailable(why) => outcome(backend, "unavailable", vec![why]),
        });
    let (mut backends, mut user) = (Vec::from_iter(refusals), None);
    if let Some(principal) = &report.principal {
        backends.push(outcome(principal.backend(), "accepted", report.notes));
        user = Some(principal.decide(|| describe(&node, principal)).await);
    }
    Ok(Json(LoginReport {
        accepted: user.is_some(),
        user,
        backends,
    }))
}

fn describe(node: &Node, user: &Principal) -> UserRights {
    let table = node.metadata().table().read();
    let vhosts: Vec<_> = table
        .vhosts()
        .filter(|vhost| user.may_access_vhost(&table, vhost))
        .collect();
    let permissions: Vec<String> = if let Some(scopes) = user.scopes() {
        scopes.permissions().collect()
    } else if user.is_internal() {
        let granted = vhosts
            .iter()
            .filter_map(|vhost| table.permission(user.name(), vhost));
        let lines = granted.map(|p| {
            format!(
                "in '{}': configure '{}', write '{}', read '{}'",
                p.vhost, p.configure, p.write, p.read
            )
        });
        lines.collect()
    } else {
        vec!["the HTTP service decides on each queue and exchange".to_owned()]
    };
    let remaining = |at: Instant| at.saturating_duration_since(Instant::now()).as_secs();
    UserRights {
        name: user.name().to_owned(),
        tags: user.tags(&table).to_vec(),
        vhosts: vhosts.into_iter().map(str::to_owned).collect(),
        permissions,
        expires_in_s: user.expires_at().map(remaining),
    }
}
