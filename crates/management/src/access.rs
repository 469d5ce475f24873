//! The caller's identity: basic authentication or a token, and what RabbitMQ's tags say of a user.
//!
//! administrator: sees and does everything. monitoring: sees how the whole cluster does, and what
//! is in the virtual hosts that it has permissions in. management, policymaker: see what is in
//! those; the latter make policies there. Others: nothing. The resulting rights for each route
//! stand in [`crate::rights`].

use crate::error::{Error, NotAuthorised};
use crate::page::session;
use crate::serve::ConnectionSlot;
use crate::{PEER_TIMEOUT, administrators};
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
use warren_node::{LoginProtocol, Node};
use warren_routing::Table;

/// Tags that let a user use the API.
const API_TAGS: [&str; 4] = ["administrator", "monitoring", "policymaker", "management"];

/// The credentials of a session opened on the caller's behalf.
#[derive(Clone)]
pub(crate) struct HttpLogin {
    pub(crate) user: Vec<u8>,
    pub(crate) password: Vec<u8>,
    pub(crate) peer: SocketAddr,
    slot: Option<ConnectionSlot>,
}

/// A user who has logged in and may use the API.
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

    /// Whether the user sees how the whole cluster does.
    pub(crate) fn is_monitor(&self) -> bool {
        self.has_any_tag(&["administrator", "monitoring"])
    }

    /// Refuses all but administrators.
    pub(crate) fn require_administrator(&self) -> Result<(), Error> {
        require(self.is_administrator(), "Not administrator user")
    }

    /// Refuses those who may not see nodes.
    pub(crate) fn require_monitor(&self) -> Result<(), Error> {
        require(self.is_monitor(), "Not monitor user")
    }

    /// Refuses those who may not make policies anywhere.
    pub(crate) fn require_policymaker(&self) -> Result<(), Error> {
        let allowed = self.has_any_tag(&["administrator", "policymaker"]);
        require(allowed, "Not policymaker user")
    }

    /// Refuses those who may not see what belongs to `user`.
    pub(crate) fn require_self_or_monitor(&self, user: &str) -> Result<(), Error> {
        if self.name == user {
            return Ok(());
        }
        self.require_monitor()
    }

    /// Refuses those who may not change what belongs to `user`.
    pub(crate) fn require_self_or_administrator(&self, user: &str) -> Result<(), Error> {
        if self.name == user {
            return Ok(());
        }
        self.require_administrator()
    }

    /// Whether the user may know what is in a virtual host.
    pub(crate) fn can_access_vhost(&self, table: &Table, vhost: &str) -> bool {
        self.is_administrator() || table.permission(&self.name, vhost).is_some()
    }

    /// Refuses a virtual host that does not exist, and likewise one that the user may not enter.
    pub(crate) fn require_vhost_access(&self, table: &Table, vhost: &str) -> Result<(), Error> {
        if !table.vhost_exists(vhost) {
            Err(Error::no_vhost(vhost))
        } else if self.can_access_vhost(table, vhost) {
            Ok(())
        } else {
            Err(Error::hidden_vhost(vhost))
        }
    }

    /// The virtual hosts that a list is about: the one that its path names, which [`crate::rights`]
    /// has looked at, or all that the user may enter.
    pub(crate) fn listed_vhosts(&self, table: &Table, named: Option<&str>) -> Vec<String> {
        match named {
            Some(vhost) => vec![vhost.to_owned()],
            None => filter_vhosts(table, |vhost| self.can_access_vhost(table, vhost)),
        }
    }

    /// The virtual hosts that the user may know of, with numbers of what is in them: those that it
    /// may enter; monitors know of all.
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

/// Asks for a login and, if they may, tells the handlers who it is. A change that is refused to
/// them, here or further on, is told to the audit log.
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

/// Whether a request changes nothing.
fn is_read_only(request: &Request) -> bool {
    matches!(*request.method(), Method::GET | Method::HEAD)
}

tokio::task_local! {
    /// The caller of the request that is being answered.
    static CURRENT_ACTOR: Actor;
}

/// The caller of the request that is being answered, for the audit log.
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

/// The user and password that a request has, or that its token stands for.
async fn request_credentials(
    node: &Arc<Node>,
    headers: &HeaderMap,
) -> Result<(Vec<u8>, Vec<u8>), Error> {
    match session::bearer_ticket(headers) {
        Some(ticket) => Ok(node.access().redeem_ticket(&ticket, PEER_TIMEOUT).await?),
        None => parse_basic_auth(headers).ok_or_else(|| Error::not_authorised("Login failed")),
    }
}

/// The request's credentials.
fn login_from_request(request: &Request, user: Vec<u8>, password: Vec<u8>) -> HttpLogin {
    // A client that cannot be told apart from a remote one is taken for one.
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

/// The node's verdict on the login, however long that takes: it may be right.
async fn verify_password(node: &Arc<Node>, login: &HttpLogin) -> Result<(), String> {
    let mut verification = pin!(node.access().authenticate(
        &login.user,
        &login.password,
        login.peer.ip()
    ));
    // Most are known, and have it at once.
    if let Some(result) = verification.as_mut().now_or_never() {
        return result;
    }
    match &login.slot {
        Some(slot) => slot.release_during(verification).await,
        None => verification.await,
    }
}

async fn identify(node: &Arc<Node>, login: HttpLogin) -> Result<(Access, HttpLogin), Error> {
    let HttpLogin { user, peer, .. } = &login;
    // A refusal takes its time, in which the cluster may be founded.
    let is_bootstrapped = node.metadata().table().read().cluster().is_some();
    let result = verify_password(node, &login).await;
    if let Err(why) = result {
        node.access().count_login(LoginProtocol::Http, false);
        if !is_bootstrapped {
            // Nobody could log in, whatever the password: the node has just been started.
            return Err(Error::unavailable(
                "this node has no users yet: it has not founded or joined a cluster so far",
            ));
        }
        audit::login_refused(&login.audit_actor(), &why);
        tracing::info!(%peer, why, "a login to the HTTP API was refused");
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
        audit::login_refused(&login.audit_actor(), why);
        return Err(Error::not_authorised(why));
    }
    Ok((access, login))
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
            "a password may hold colons"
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
