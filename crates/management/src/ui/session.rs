//! Login sessions for the management UI: expiring tokens, and routes that report the user's
//! permissions so that the UI can hide actions that would be refused.
//!
//! The token is sent as `Authorization: Bearer` rather than as a cookie, because browsers send
//! cookies to every port of a host and with cross-site requests.

use crate::auth::access::{Access, HttpLogin, bearer_ticket, is_token};
use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::names::check_name;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use crate::server::listing::run_blocking;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use std::time::Duration;
use warren_api_types::login::{AllowedNames, Session, SessionVhost, Token};
use warren_auth::Access as Permission;
use warren_node::Principal;
use warren_routing::{Pattern, Table};

/// Maximum token lifetime: eight hours, as in RabbitMQ.
const LIFETIME_SECONDS_MAX: u64 = 8 * 60 * 60;
/// Maximum number of names in one permissions request.
const NAMES_MAX: usize = 100;

/// Middleware that keeps the browser from showing its own password dialog for requests made by
/// scripts. The browser would cache the password indefinitely.
pub(crate) async fn suppress_login_dialog(request: Request, next: Next) -> Response {
    let is_scripted = request.headers().contains_key("x-requested-with");
    let mut response = next.run(request).await;
    if is_scripted && let Some(challenge) = response.headers_mut().get_mut(header::WWW_AUTHENTICATE)
    {
        *challenge = HeaderValue::from_static("Bearer realm=\"Warren Management\"");
    }
    response
}

/// `POST /api/session?seconds=N`: issues a token in exchange for the password.
pub(crate) async fn create(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    parameters: QueryParams,
    headers: HeaderMap,
) -> Result<impl IntoResponse, Error> {
    if bearer_ticket(&headers).is_some() || is_token(&node, &login.password) {
        return Err(Error::not_authorised(
            "a new token requires the password, not another token",
        ));
    }
    let requested = parameters.get("seconds");
    let seconds = requested
        .map_or(Some(LIFETIME_SECONDS_MAX), |text| text.parse().ok())
        .filter(|seconds| (1..=LIFETIME_SECONDS_MAX).contains(seconds))
        .ok_or_else(|| {
            Error::bad_request(format!("seconds must be from 1 to {LIFETIME_SECONDS_MAX}"))
        })?;
    let ticket = node
        .access()
        .issue_ticket(
            &login.principal,
            &login.user,
            &login.password,
            Duration::from_secs(seconds),
        )
        .map_err(|error| Error::unavailable(format!("failed to generate a token: {error}")))?;
    let body = Token {
        token: ticket.encode(),
        seconds,
    };
    Ok(([(header::CACHE_CONTROL, "no-store")], Json(body)))
}

/// `DELETE /api/session`: revokes the request's token.
pub(crate) async fn revoke(
    State(node): NodeState,
    headers: HeaderMap,
) -> Result<StatusCode, Error> {
    let ticket = bearer_ticket(&headers)
        .ok_or_else(|| Error::bad_request("logging out requires a bearer token"))?;
    node.access().revoke_ticket(&ticket, PEER_TIMEOUT).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /api/session`: returns the user and the virtual hosts that the user may access.
pub(crate) async fn get(
    State(node): NodeState,
    Extension(access): Extension<Access>,
) -> Json<Session> {
    let cluster_name = node.cluster_name();
    let table = node.metadata().table().read();
    let vhosts = access.listed_vhosts(&table, None).into_iter().map(|vhost| {
        let declares = may_declare(&access.principal, &table, &vhost);
        SessionVhost {
            name: vhost,
            declares,
        }
    });
    let vhosts = vhosts.collect();
    Json(Session {
        name: access.name,
        tags: access.tags,
        node: node.name().to_owned(),
        cluster_name,
        vhosts,
    })
}

/// Returns whether the user may be able to configure anything in the virtual host.
fn may_declare(user: &Principal, table: &Table, vhost: &str) -> bool {
    if user.is_internal() {
        let permission = table.permission(user.name(), vhost);
        return permission.is_some_and(|granted| !matches!(&*granted.configure, "" | "^$"));
    }
    user.scopes()
        .is_none_or(|scopes| scopes.allows_any(vhost, Permission::Configure))
}

/// `GET /api/session/permissions/{vhost}?name=A&name=B`: returns which of the names the user may
/// configure, write and read. The server evaluates the patterns because browsers use a different
/// regular expression syntax.
pub(crate) async fn permissions(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
) -> Result<Json<AllowedNames>, Error> {
    let names: Vec<String> = parameters.all("name").map(str::to_owned).collect();
    if names.len() > NAMES_MAX {
        let reason = format!("too many names: the maximum is {NAMES_MAX}");
        return Err(Error::bad_request(reason));
    }
    names.iter().try_for_each(|name| check_name("name", name))?;
    if !access.principal.is_internal() {
        // A remote backend distinguishes queues from exchanges, which this request does not. Its
        // users see every action, and the backend decides when they use one.
        let allowed = |permission| {
            let scopes = access.principal.scopes();
            let is_allowed =
                |name: &&String| scopes.is_none_or(|s| s.allows(&vhost, permission, name));
            names.iter().filter(is_allowed).cloned().collect()
        };
        let all = [Permission::Configure, Permission::Write, Permission::Read];
        let [configure, write, read] = all.map(allowed);
        return Ok(Json(AllowedNames {
            configure,
            write,
            read,
        }));
    }
    let patterns = {
        let table = node.metadata().table().read();
        let granted = table.permission(&access.name, &vhost);
        granted
            .map(|granted| [&granted.configure, &granted.write, &granted.read].map(String::clone))
    };
    let allowed = move |text: String| {
        // The empty pattern allows nothing.
        let pattern = Pattern::new(&text).ok().filter(|_| !text.is_empty());
        let is_allowed = |name: &&String| pattern.as_ref().is_some_and(|p| p.is_match(name));
        names.iter().filter(is_allowed).cloned().collect::<Vec<_>>()
    };
    let [configure, write, read] = run_blocking(|| patterns.unwrap_or_default().map(allowed)).await;
    Ok(Json(AllowedNames {
        configure,
        write,
        read,
    }))
}
