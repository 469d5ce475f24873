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

use crate::PEER_TIMEOUT;
use crate::auth::administrators;
use crate::error::{Error, NotAuthorised};
use crate::server::slot::ConnectionSlot;
use axum::extract::{ConnectInfo, Request};
use axum::http::{HeaderMap, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use futures::FutureExt;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use warren_node::audit::{self, Actor};
use warren_node::{LoginProtocol, Node, Ticket, TicketError};
use warren_routing::Table;

/// Tags that allow a user to use the API.
const API_TAGS: [&str; 4] = ["administrator", "monitoring", "policymaker", "management"];

/// The credentials and peer address of a request, kept to open AMQP sessions on the user's behalf.
#[derive(Clone)]
pub(crate) struct HttpLogin {
    pub(crate) user: Vec<u8>,
    pub(crate) password: Vec<u8>,
    pub(crate) peer: SocketAddr,
    slot: Option<ConnectionSlot>,
}

/// An authenticated user who is allowed to use the API.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    pub(crate) name: String,
    pub(crate) tags: Vec<String>,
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

    /// Fails unless the caller is `user` or may see cluster-wide status.
    pub(crate) fn require_self_or_monitor(&self, user: &str) -> Result<(), Error> {
        if self.name == user {
            return Ok(());
        }
        self.require_monitor()
    }

    /// Fails unless the caller is `user` or an administrator.
    pub(crate) fn require_self_or_administrator(&self, user: &str) -> Result<(), Error> {
        if self.name == user {
            return Ok(());
        }
        self.require_administrator()
    }

    /// Returns whether the user may see the contents of `vhost`.
    pub(crate) fn can_access_vhost(&self, table: &Table, vhost: &str) -> bool {
        self.is_administrator() || table.permission(&self.name, vhost).is_some()
    }

    /// Fails with 404 if `vhost` does not exist or the user may not access it.
    pub(crate) fn require_vhost_access(&self, table: &Table, vhost: &str) -> Result<(), Error> {
        if !table.vhost_exists(vhost) {
            Err(Error::no_vhost(vhost))
        } else if self.can_access_vhost(table, vhost) {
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
    let presented = request_credentials(node, request.headers()).await;
    let identified =
        match presented.map(|(user, password)| login_from_request(&request, user, password)) {
            Ok(login) => identify(node, login).await,
            Err(error) => Err(error),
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
            request.extensions_mut().insert(access);
            request.extensions_mut().insert(login);
            CURRENT_ACTOR.scope(actor.clone(), next.run(request)).await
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
    /// The user of the request being handled.
    static CURRENT_ACTOR: Actor;
}

/// Returns the user of the request being handled, for the audit log.
pub(crate) fn current_actor() -> Actor {
    CURRENT_ACTOR.try_with(Clone::clone).unwrap_or_default()
}

impl HttpLogin {
    pub(crate) fn audit_actor(&self) -> Actor {
        Actor {
            user: String::from_utf8_lossy(&self.user).into_owned(),
            peer: self.peer.to_string(),
            via: "http",
        }
    }
}

/// Returns the user name and password from basic authentication, or by redeeming the bearer token.
async fn request_credentials(
    node: &Arc<Node>,
    headers: &HeaderMap,
) -> Result<(Vec<u8>, Vec<u8>), Error> {
    match bearer_ticket(headers) {
        Some(ticket) => Ok(node.access().redeem_ticket(&ticket, PEER_TIMEOUT).await?),
        None => parse_basic_auth(headers).ok_or_else(|| Error::not_authorised("Login failed")),
    }
}

/// Combines the credentials with the request's peer address and connection slot.
fn login_from_request(request: &Request, user: Vec<u8>, password: Vec<u8>) -> HttpLogin {
    // A client whose address is unknown is treated as remote.
    let peer = request
        .extensions()
        .get::<ConnectInfo<SocketAddr>>()
        .map_or(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), |peer| peer.0);
    HttpLogin {
        user,
        password,
        peer,
        slot: request.extensions().get().cloned(),
    }
}

/// Checks the password. There is no timeout, because a correct password must succeed however long
/// it waits for hashing.
async fn verify_password(node: &Arc<Node>, login: &HttpLogin) -> Result<(), String> {
    let mut verification = pin!(node.access().authenticate(
        &login.user,
        &login.password,
        login.peer.ip()
    ));
    // Most logins are cached and complete immediately.
    if let Some(result) = verification.as_mut().now_or_never() {
        return result;
    }
    match &login.slot {
        Some(slot) => slot.release_during(verification).await,
        None => verification.await,
    }
}

async fn identify(node: &Arc<Node>, login: HttpLogin) -> Result<(Access, HttpLogin), Error> {
    let user = &login.user;
    // Read this first: a refusal is delayed, and the cluster may bootstrap in the meantime.
    let is_bootstrapped = node.metadata().table().read().cluster().is_some();
    let result = verify_password(node, &login).await;
    if let Err(why) = result {
        node.access().count_login(LoginProtocol::Http, false);
        if !is_bootstrapped {
            // The node has just started and has no users, so no password could succeed.
            return Err(Error::unavailable(
                "this node has no users yet: it has not bootstrapped or joined a cluster",
            ));
        }
        report_refused_login(&login, &why);
        return Err(Error::not_authorised(administrators::login_failed_message(
            node,
        )));
    }
    let name = String::from_utf8_lossy(user).into_owned();
    let tags = node
        .metadata()
        .table()
        .read()
        .user(&name)
        .map_or_else(Vec::new, |user| user.tags.clone());
    let access = Access { name, tags };
    let has_api_tag = access.has_any_tag(&API_TAGS);
    node.access().count_login(LoginProtocol::Http, has_api_tag);
    if !has_api_tag {
        let why = "Not management user";
        report_refused_login(&login, why);
        return Err(Error::not_authorised(why));
    }
    Ok((access, login))
}

fn report_refused_login(login: &HttpLogin, reason: &str) {
    let actor = login.audit_actor();
    audit::login_refused(&actor, reason);
    tracing::warn!(peer = %login.peer, user = actor.user, reason, "HTTP API login refused");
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
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    Ticket::parse(token.trim()).filter(|_| scheme.eq_ignore_ascii_case("bearer"))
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
