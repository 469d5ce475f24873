//! Authenticates HTTP requests, by basic authentication or a bearer token, and interprets
//! RabbitMQ's user tags.
//!
//! - `administrator` may see and change everything.
//! - `monitoring` may see cluster-wide status, and the contents of virtual hosts in which the user
//!   has permissions.
//! - `management` may see the contents of those virtual hosts.
//! - `policymaker` may also manage policies in them.
//!
//! Users with none of these tags are refused. The authorization middleware calls
//! `authenticate_request` with the `AccessRule` of the route. Handlers receive the result as the
//! `Access` and `HttpLogin` request extensions.

use crate::auth::{administrators, locality};
use crate::error::{Error, NotAuthorised};
use crate::limits::PEER_TIMEOUT;
use crate::server::slot::ConnectionSlot;
use axum::extract::Request;
use axum::http::{HeaderMap, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use futures::FutureExt;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use warren_auth::{BackendError, Credentials};
use warren_node::audit::{self, Actor, VIA_HTTP, VIA_LOCAL};
use warren_node::{
    ConnectionFilter, ConnectionInfo, LoginProtocol, Node, Principal, Ticket, TicketError,
};
use warren_routing::Table;

/// Tags that allow a user to use the API.
const API_TAGS: [&str; 4] = ["administrator", "monitoring", "policymaker", "management"];

/// The credentials and peer address of a request, kept to open AMQP sessions on the user's behalf.
#[derive(Clone)]
pub(crate) struct HttpLogin {
    pub(crate) user: Vec<u8>,
    pub(crate) password: Vec<u8>,
    pub(crate) peer: SocketAddr,
    pub(crate) principal: Principal,
}

/// The request extension for a connection of the local socket, which needs no credentials.
#[derive(Clone, Copy)]
pub(crate) struct LocalOperator {
    pub(crate) uid: u32,
}

impl LocalOperator {
    fn identify(self, node: &Node, peer: SocketAddr) -> (Access, HttpLogin) {
        let principal = Principal::local_operator(self.uid);
        let access = Access {
            name: principal.name().to_owned(),
            tags: principal.tags(&node.metadata().table().read()).to_vec(),
            principal: principal.clone(),
        };
        let login = HttpLogin {
            user: Vec::new(),
            password: Vec::new(),
            peer,
            principal,
        };
        (access, login)
    }
}

/// An authenticated user who is allowed to use the API.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    pub(crate) name: String,
    pub(crate) tags: Vec<String>,
    pub(crate) principal: Principal,
}

impl Access {
    fn has_any_tag(&self, tags: &[&str]) -> bool {
        self.tags.iter().any(|tag| tags.contains(&tag.as_str()))
    }

    pub(crate) fn is_administrator(&self) -> bool {
        self.has_any_tag(&["administrator"])
    }

    /// Returns whether the user may see cluster-wide status.
    pub(crate) fn is_monitor(&self) -> bool {
        self.has_any_tag(&["administrator", "monitoring"])
    }

    /// Fails unless the user is an administrator.
    pub(crate) fn require_administrator(&self) -> Result<(), Error> {
        require(self.is_administrator(), "Not administrator user")
    }

    /// Fails unless the user is tagged `monitoring` or `administrator`.
    pub(crate) fn require_monitor(&self) -> Result<(), Error> {
        require(self.is_monitor(), "Not monitor user")
    }

    /// Fails unless the user is tagged `policymaker` or `administrator`.
    pub(crate) fn require_policymaker(&self) -> Result<(), Error> {
        let allowed = self.has_any_tag(&["administrator", "policymaker"]);
        require(allowed, "Not policymaker user")
    }

    /// Fails with 503 if the user's authorization backend has not answered. A 404 or a shorter list
    /// would suggest that the user's objects were deleted.
    pub(crate) fn require_backend(&self) -> Result<(), Error> {
        if self.principal.is_backend_unavailable() {
            let reason = "the authorization backend is unavailable; the node's log has the cause";
            return Err(Error::unavailable(reason));
        }
        Ok(())
    }

    /// Returns a key that distinguishes the caller from all other users.
    pub(crate) fn key(&self) -> String {
        format!("{}:{}", self.principal.backend(), self.name)
    }

    /// Returns whether the connection belongs to the caller. An external user and an internal one
    /// are different users, even with the same name.
    pub(crate) fn owns(&self, connection: &ConnectionInfo) -> bool {
        connection.user == self.name && connection.is_external_user != self.principal.is_internal()
    }

    /// Narrows `filter` to the connections that the caller may see. Returns `None` if it selects only
    /// those of another user.
    pub(crate) fn restrict(&self, filter: ConnectionFilter) -> Option<ConnectionFilter> {
        if self.is_monitor() {
            return Some(filter);
        }
        let is_own = filter.user.as_ref().is_none_or(|user| *user == self.name);
        is_own.then(|| ConnectionFilter {
            user: Some(self.name.clone()),
            is_external_user: Some(!self.principal.is_internal()),
            ..filter
        })
    }

    fn is_internal_user(&self, user: &str) -> bool {
        self.name == user && self.principal.is_internal()
    }

    /// Fails unless the caller is the internal user `user` or may see cluster-wide status.
    pub(crate) fn require_self_or_monitor(&self, user: &str) -> Result<(), Error> {
        if self.is_internal_user(user) {
            return Ok(());
        }
        self.require_monitor()
    }

    /// Fails unless the caller is the internal user `user` or an administrator.
    pub(crate) fn require_self_or_administrator(&self, user: &str) -> Result<(), Error> {
        if self.is_internal_user(user) {
            return Ok(());
        }
        self.require_administrator()
    }

    /// Returns whether a listing may show the contents of `vhost` to the user.
    pub(crate) fn can_access_vhost(&self, table: &Table, vhost: &str) -> bool {
        self.is_administrator() || self.principal.may_list_vhost(table, vhost)
    }

    /// Fails with 404 if `vhost` does not exist or the user may not access it.
    pub(crate) fn require_vhost_access(&self, table: &Table, vhost: &str) -> Result<(), Error> {
        if !table.vhost_exists(vhost) {
            Err(Error::no_vhost(vhost))
        } else if self.is_administrator() || self.principal.may_access_vhost(table, vhost) {
            Ok(())
        } else {
            Err(Error::hidden_vhost(vhost))
        }
    }

    /// Returns the virtual hosts that a listing covers: the one named in the path, which the
    /// middleware has already authorized, or else all that the user may access.
    pub(crate) fn listed_vhosts(&self, table: &Table, named: Option<&str>) -> Vec<String> {
        match named {
            Some(vhost) => vec![vhost.to_owned()],
            None => filter_vhosts(table, |vhost| self.can_access_vhost(table, vhost)),
        }
    }

    /// Returns the virtual hosts whose names and totals the user may see: all of them for
    /// monitoring users, otherwise those that the user may access.
    pub(crate) fn visible_vhosts(&self, table: &Table) -> Vec<String> {
        let is_monitor = self.is_monitor();
        filter_vhosts(table, |vhost| {
            is_monitor || self.can_access_vhost(table, vhost)
        })
    }
}

fn require(allowed: bool, reason: &str) -> Result<(), Error> {
    if allowed {
        Ok(())
    } else {
        Err(Error::not_authorised(reason))
    }
}

fn filter_vhosts(table: &Table, predicate: impl Fn(&str) -> bool) -> Vec<String> {
    let matching = table.vhosts().filter(|vhost| predicate(vhost));
    matching.map(str::to_owned).collect()
}

/// Authenticates a request, checks the user with `authorize`, and passes the user's identity to the
/// handler. If a mutating request is denied, here or further down the stack, the denial is written
/// to the audit log.
pub(crate) async fn authenticate_request(
    node: &Arc<Node>,
    authorize: impl Fn(&Access) -> Result<(), Error>,
    mut request: Request,
    next: Next,
) -> Response {
    let peer = locality::client_address(&request, &node.settings().host_name);
    let slot = request.extensions().get().cloned();
    let operator = request.extensions().get::<LocalOperator>().copied();
    let has_credentials = request.headers().contains_key(header::AUTHORIZATION);
    let identified = match operator.filter(|_| !has_credentials) {
        Some(operator) => Ok(operator.identify(node, peer)),
        None => match request_credentials(node, request.headers()).await {
            Ok((user, password)) => {
                let ticket = bearer_ticket(request.headers());
                without_slot(slot, identify(node, user, password, peer, ticket)).await
            }
            Err(error) => Err(error),
        },
    };
    let (access, login) = match identified {
        Ok(identity) => identity,
        Err(error) => return error.into_response(),
    };
    let actor = login.audit_actor();
    let mutation =
        (!is_read_only(&request)).then(|| (request.method().clone(), request.uri().clone()));
    let response = match authorize(&access) {
        Ok(()) => {
            let user = (actor.clone(), access.principal.is_internal());
            request.extensions_mut().insert(access);
            request.extensions_mut().insert(login);
            CURRENT_USER.scope(user, next.run(request)).await
        }
        Err(error) => error.into_response(),
    };
    if let Some((method, uri)) = mutation
        && let Some(NotAuthorised(why)) = response.extensions().get()
    {
        audit::change_refused(&actor, method.as_str(), "", uri.path(), why);
    }
    response
}

/// Returns whether the request's method is read-only.
fn is_read_only(request: &Request) -> bool {
    matches!(*request.method(), Method::GET | Method::HEAD)
}

tokio::task_local! {
    /// The user of the request being handled, and whether that is an internal user.
    static CURRENT_USER: (Actor, bool);
}

/// Returns the user of the request being handled, for the audit log.
pub(crate) fn current_actor() -> Actor {
    let actor = CURRENT_USER.try_with(|(actor, _)| actor.clone());
    actor.unwrap_or_default()
}

/// Returns whether the request being handled comes from an internal user.
pub(crate) fn is_current_user_internal() -> bool {
    CURRENT_USER.try_with(|(_, is_internal)| *is_internal) == Ok(true)
}

impl HttpLogin {
    pub(crate) fn audit_actor(&self) -> Actor {
        let via = match self.principal.is_local_operator() {
            true => VIA_LOCAL,
            false => VIA_HTTP,
        };
        self.principal.actor(self.peer, via)
    }
}

/// Returns the user name and secret from basic authentication, from a bearer token of an identity
/// provider, or by redeeming a ticket.
async fn request_credentials(
    node: &Arc<Node>,
    headers: &HeaderMap,
) -> Result<(Vec<u8>, Vec<u8>), Error> {
    if let Some(ticket) = bearer_ticket(headers) {
        return Ok(node.access().redeem_ticket(&ticket, PEER_TIMEOUT).await?);
    }
    let token = bearer(headers).filter(|token| is_token(node, token.as_bytes()));
    let credentials = token.map(|token| (Vec::new(), token.into()));
    credentials
        .or_else(|| parse_basic_auth(headers))
        .ok_or_else(|| Error::not_authorised("Login failed"))
}

/// Returns whether the node treats a secret as an identity provider's token.
pub(crate) fn is_token(node: &Node, secret: &[u8]) -> bool {
    matches!(
        node.access().credentials(b"", secret),
        Credentials::Token(_)
    )
}

/// Runs a login, and releases the connection's slot while it waits. There is no timeout, because a
/// correct password must succeed however long it waits for hashing.
async fn without_slot<T>(slot: Option<ConnectionSlot>, login: impl Future<Output = T>) -> T {
    let mut login = pin!(login);
    // Most logins are cached and complete immediately.
    if let Some(result) = login.as_mut().now_or_never() {
        return result;
    }
    match slot {
        Some(slot) => slot.release_during(login).await,
        None => login.await,
    }
}

async fn identify(
    node: &Arc<Node>,
    user: Vec<u8>,
    password: Vec<u8>,
    peer: SocketAddr,
    ticket: Option<Ticket>,
) -> Result<(Access, HttpLogin), Error> {
    if node.settings().auth.disable_basic_auth && !is_token(node, &password) {
        let why = "Login failed: this node accepts only tokens of its identity provider";
        node.access().count_login(LoginProtocol::Http, false);
        report_refused_login(node, &String::from_utf8_lossy(&user), peer, why);
        return Err(Error::not_authorised(why));
    }
    let table = || node.metadata().table().read();
    // Read this first: a refusal is delayed, and the cluster may bootstrap in the meantime.
    let is_bootstrapped = table().cluster().is_some();
    let principal = match node
        .access()
        .authenticate(&user, &password, peer.ip())
        .await
    {
        Ok(principal) => principal,
        Err(error) => {
            node.access().count_login(LoginProtocol::Http, false);
            if !is_bootstrapped {
                // The node has just started and has no users, so no password could succeed.
                return Err(Error::unavailable(
                    "this node has no users yet: it has not bootstrapped or joined a cluster",
                ));
            }
            report_refused_login(
                node,
                &String::from_utf8_lossy(&user),
                peer,
                &error.to_string(),
            );
            if error
                .0
                .iter()
                .all(|(_, why)| matches!(why, BackendError::Refused(_)))
            {
                end_session(node, ticket).await;
            }
            return Err(Error::not_authorised(match &error.0[..] {
                // Unlike a password, a token cannot be guessed with the help of the reason.
                [(_, BackendError::Refused(why))] if is_token(node, &password) => {
                    format!("Login failed: {why}")
                }
                _ => administrators::login_failed_message(node).into(),
            }));
        }
    };
    let access = Access {
        name: principal.name().to_owned(),
        tags: principal.tags(&table()).to_vec(),
        principal: principal.clone(),
    };
    let has_api_tag = access.has_any_tag(&API_TAGS);
    node.access().count_login(LoginProtocol::Http, has_api_tag);
    if !has_api_tag {
        let why = "Not management user";
        report_refused_login(node, &access.name, peer, why);
        end_session(node, ticket).await;
        return Err(Error::not_authorised(why));
    }
    let login = HttpLogin {
        user,
        password,
        peer,
        principal,
    };
    Ok((access, login))
}

/// Revokes the ticket of a refused login. It would otherwise work again when the user regains a
/// tag, or an earlier password in an external backend.
async fn end_session(node: &Node, ticket: Option<Ticket>) {
    if let Some(ticket) = ticket
        && let Err(error) = node.access().revoke_ticket(&ticket, PEER_TIMEOUT).await
    {
        tracing::debug!(%error, "failed to end a refused login session");
    }
}

fn report_refused_login(node: &Node, user: &str, peer: SocketAddr, reason: &str) {
    let (user, reason) = warren_model::redact::refused_login(user, reason);
    let reason = reason.as_str();
    audit::login_refused(&Actor::of_client(user, peer, VIA_HTTP), reason);
    node.events()
        .emit(|| warren_node::Event::login(user, peer, "HTTP", Some(reason)));
    tracing::warn!(%peer, user, reason, "HTTP API login refused");
}

fn parse_basic_auth(headers: &HeaderMap) -> Option<(Vec<u8>, Vec<u8>)> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, secret) = value.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = base64::engine::general_purpose::STANDARD
        .decode(secret.trim())
        .ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    Some((decoded[..colon].to_vec(), decoded[colon + 1..].to_vec()))
}

/// Returns the ticket in the request's bearer token, if any.
pub(crate) fn bearer_ticket(headers: &HeaderMap) -> Option<Ticket> {
    Ticket::parse(bearer(headers)?)
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

impl From<TicketError> for Error {
    fn from(error: TicketError) -> Self {
        match error {
            TicketError::Expired => Self::not_authorised(error.to_string()),
            TicketError::IssuerUnresponsive => Self::unavailable(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn basic_auth_header_is_parsed() {
        let read = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::AUTHORIZATION, value.parse().unwrap());
            parse_basic_auth(&headers)
        };
        assert_eq!(
            read("Basic Z3Vlc3Q6Z3Vlc3Q="),
            Some((b"guest".to_vec(), b"guest".to_vec()))
        );
        assert_eq!(
            read("basic dTphOmI="),
            Some((b"u".to_vec(), b"a:b".to_vec())),
            "a password may contain colons"
        );
        for bad in [
            "Bearer Z3Vlc3Q6Z3Vlc3Q=",
            "Basic",
            "Basic ***",
            "Basic Z3Vlc3Q=",
        ] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }
}
