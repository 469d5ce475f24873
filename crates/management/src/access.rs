//! The caller's identity: basic authentication or a token, and what RabbitMQ's tags say of a user.
//!
//! administrator: sees and does everything. monitoring: sees how the whole cluster does, and what
//! is in the virtual hosts that it has permissions in. management, policymaker: see what is in
//! those; the latter make policies there. Others: nothing. The resulting rights for each route
//! stand in [`crate::rights`].

use crate::error::{Error, NotAuthorised};
use crate::page::session;
use crate::serve::Place;
use crate::{PEERS_DEADLINE, administrators};
use axum::extract::{ConnectInfo, Request};
use axum::http::{HeaderMap, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use futures::FutureExt;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use warren_node::audit::{self, Who};
use warren_node::{LoginOver, Node};
use warren_routing::Table;

/// Tags that let a user use the API.
const LET_IN: [&str; 4] = ["administrator", "monitoring", "policymaker", "management"];

/// The credentials of a session opened on the caller's behalf.
#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) user: Vec<u8>,
    pub(crate) password: Vec<u8>,
    pub(crate) peer: SocketAddr,
    place: Option<Place>,
}

/// A user who has logged in and may use the API.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    pub(crate) name: String,
    pub(crate) tags: Vec<String>,
}

impl Access {
    fn has_any(&self, tags: &[&str]) -> bool {
        self.tags.iter().any(|tag| tags.contains(&tag.as_str()))
    }

    pub(crate) fn is_administrator(&self) -> bool {
        self.has_any(&["administrator"])
    }

    /// Whether the user sees how the whole cluster does.
    pub(crate) fn is_monitor(&self) -> bool {
        self.has_any(&["administrator", "monitoring"])
    }

    /// Refuses all but administrators.
    pub(crate) fn administrator(&self) -> Result<(), Error> {
        only(self.is_administrator(), "Not administrator user")
    }

    /// Refuses those who may not see nodes.
    pub(crate) fn monitor(&self) -> Result<(), Error> {
        only(self.is_monitor(), "Not monitor user")
    }

    /// Refuses those who may not make policies anywhere.
    pub(crate) fn policymaker(&self) -> Result<(), Error> {
        let may = self.has_any(&["administrator", "policymaker"]);
        only(may, "Not policymaker user")
    }

    /// Refuses those who may not see what belongs to `user`.
    pub(crate) fn own_or_monitor(&self, user: &str) -> Result<(), Error> {
        if self.name == user {
            return Ok(());
        }
        self.monitor()
    }

    /// Refuses those who may not change what belongs to `user`.
    pub(crate) fn own_or_administrator(&self, user: &str) -> Result<(), Error> {
        if self.name == user {
            return Ok(());
        }
        self.administrator()
    }

    /// Whether the user may know what is in a virtual host.
    pub(crate) fn enters(&self, table: &Table, vhost: &str) -> bool {
        self.is_administrator() || table.permission(&self.name, vhost).is_some()
    }

    /// Refuses a virtual host that does not exist, and likewise one that the user may not enter.
    pub(crate) fn enter(&self, table: &Table, vhost: &str) -> Result<(), Error> {
        if !table.vhost_exists(vhost) {
            Err(Error::no_vhost(vhost))
        } else if self.enters(table, vhost) {
            Ok(())
        } else {
            Err(Error::hidden_vhost(vhost))
        }
    }

    /// The virtual hosts that a list is about: the one that its path names, which [`crate::rights`]
    /// has looked at, or all that the user may enter.
    pub(crate) fn vhosts(&self, table: &Table, named: Option<&str>) -> Vec<String> {
        match named {
            Some(vhost) => vec![vhost.to_owned()],
            None => chosen(table, |vhost| self.enters(table, vhost)),
        }
    }

    /// The virtual hosts that the user may know of, with numbers of what is in them: those that it
    /// may enter; monitors know of all.
    pub(crate) fn known_vhosts(&self, table: &Table) -> Vec<String> {
        let is_monitor = self.is_monitor();
        chosen(table, |vhost| is_monitor || self.enters(table, vhost))
    }
}

fn only(may: bool, reason: &str) -> Result<(), Error> {
    if may {
        Ok(())
    } else {
        Err(Error::not_authorised(reason))
    }
}

fn chosen(table: &Table, choose: impl Fn(&str) -> bool) -> Vec<String> {
    let chosen = table.vhosts().filter(|vhost| choose(vhost));
    chosen.map(str::to_owned).collect()
}

/// Asks for a login and, if they may, tells the handlers who it is. A change that is refused to
/// them, here or further on, is told to the audit log.
pub(crate) async fn log_in(
    node: &Arc<Node>,
    may: impl Fn(&Access) -> Result<(), Error>,
    mut request: Request,
    next: Next,
) -> Response {
    let shown = shown(node, request.headers()).await;
    let identified = match shown.map(|(user, password)| login(&request, user, password)) {
        Ok(login) => identify(node, login).await,
        Err(error) => Err(error),
    };
    let (access, login) = match identified {
        Ok(known) => known,
        Err(error) => return error.into_response(),
    };
    let who = login.who();
    let asked = (!reads(&request)).then(|| (request.method().clone(), request.uri().clone()));
    let response = match may(&access) {
        Ok(()) => {
            request.extensions_mut().insert(access);
            request.extensions_mut().insert(login);
            WHO.scope(who.clone(), next.run(request)).await
        }
        Err(error) => error.into_response(),
    };
    if let Some((method, uri)) = asked
        && let Some(NotAuthorised(why)) = response.extensions().get()
    {
        audit::change_refused(&who, method.as_str(), "", uri.path(), why);
    }
    response
}

/// Whether a request changes nothing.
fn reads(request: &Request) -> bool {
    matches!(*request.method(), Method::GET | Method::HEAD)
}

tokio::task_local! {
    /// The caller of the request that is being answered.
    static WHO: Who;
}

/// The caller of the request that is being answered, for the audit log.
pub(crate) fn who() -> Who {
    WHO.try_with(Clone::clone).unwrap_or_default()
}

impl Login {
    pub(crate) fn who(&self) -> Who {
        Who {
            user: String::from_utf8_lossy(&self.user).into_owned(),
            peer: self.peer.to_string(),
            via: "http",
        }
    }
}

/// The user and password that a request has, or that its token stands for.
async fn shown(node: &Arc<Node>, headers: &HeaderMap) -> Result<(Vec<u8>, Vec<u8>), Error> {
    match session::ticket(headers) {
        Some(ticket) => Ok(node.access().redeem_ticket(&ticket, PEERS_DEADLINE).await?),
        None => credentials(headers).ok_or_else(|| Error::not_authorised("Login failed")),
    }
}

/// The request's credentials.
fn login(request: &Request, user: Vec<u8>, password: Vec<u8>) -> Login {
    // A client that cannot be told apart from a remote one is taken for one.
    let peer = request
        .extensions()
        .get::<ConnectInfo<SocketAddr>>()
        .map_or(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), |peer| peer.0);
    Login {
        user,
        password,
        peer,
        place: request.extensions().get().cloned(),
    }
}

/// The node's verdict on the login, however long that takes: it may be right.
async fn verdict(node: &Arc<Node>, login: &Login) -> Result<(), String> {
    let mut verdict = pin!(node.access().authenticate(
        &login.user,
        &login.password,
        login.peer.ip()
    ));
    // Most are known, and have it at once.
    if let Some(verdict) = verdict.as_mut().now_or_never() {
        return verdict;
    }
    match &login.place {
        Some(place) => place.lend(verdict).await,
        None => verdict.await,
    }
}

async fn identify(node: &Arc<Node>, login: Login) -> Result<(Access, Login), Error> {
    let Login { user, peer, .. } = &login;
    // A refusal takes its time, in which the cluster may be founded.
    let is_founded = node.metadata().table().read().cluster().is_some();
    let verdict = verdict(node, &login).await;
    if let Err(why) = verdict {
        node.access().count_login(LoginOver::Http, false);
        if !is_founded {
            // Nobody could log in, whatever the password: the node has just been started.
            return Err(Error::unavailable(
                "this node has no users yet: it has not founded or joined a cluster so far",
            ));
        }
        audit::login_refused(&login.who(), &why);
        tracing::info!(%peer, why, "a login to the HTTP API was refused");
        return Err(Error::not_authorised(administrators::login_failed(node)));
    }
    let name = String::from_utf8_lossy(user).into_owned();
    let tags = node
        .metadata()
        .table()
        .read()
        .user(&name)
        .map_or_else(Vec::new, |user| user.tags.clone());
    let access = Access { name, tags };
    let is_let_in = access.has_any(&LET_IN);
    node.access().count_login(LoginOver::Http, is_let_in);
    if !is_let_in {
        let why = "Not management user";
        audit::login_refused(&login.who(), why);
        return Err(Error::not_authorised(why));
    }
    Ok((access, login))
}

fn credentials(headers: &HeaderMap) -> Option<(Vec<u8>, Vec<u8>)> {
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
    fn credentials_are_read_as_sent() {
        let read = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::AUTHORIZATION, value.parse().unwrap());
            credentials(&headers)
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
