//! Access rights, as in RabbitMQ 4.3: every operation has a [`AccessRule`], which stands with it in
//! [`operations`].
//!
//! Departs from RabbitMQ: whoever sees a virtual host or a policy in a list may ask for it by its
//! name, too, where RabbitMQ wants another tag for that; and the routes for consumers and for
//! leaders of queues do not tell everybody whether there is a virtual host.
//!
//! Flow: [`authorize_user`] finds the operation's right, asks for a login and looks at the user's tags;
//! [`enter`], once the table is current, looks at the user's permissions in the virtual host that
//! the path names. Handlers decide only what the path does not say: whose a connection is, and
//! which virtual hosts a list is about that names none ([`Access::listed_vhosts`]).
//! Invariants: what has no right is not answered, so that a new route is not open by mistake. A
//! virtual host that the user may not know of is answered like one that does not exist; the audit
//! log is told the difference.

use crate::access::{self, Access};
use crate::error::Error;
use crate::openapi::operations;
use axum::Extension;
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{MatchedPath, RawPathParams, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use std::sync::Arc;
use warren_node::Node;
use warren_routing::Table;

/// The users who may use an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessRule {
    /// Everybody, without a login.
    Public,
    /// Any user of the API: the answer's content is decided for each.
    User,
    /// Monitors and administrators.
    Monitor,
    /// Policymakers and administrators.
    Policymaker,
    /// Administrators.
    Administrator,
    /// Users with permissions in the virtual host, and administrators.
    Vhost,
    /// The same, and monitors.
    VhostOrMonitor,
    /// Policymakers who have permissions in the virtual host, and administrators.
    PolicymakerInVhost,
    /// The user whom it is about, monitors and administrators.
    SelfOrMonitor,
    /// The user whom it is about, and administrators.
    SelfOrAdministrator,
}

impl AccessRule {
    /// For people.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Public => "For everybody, without a login.",
            Self::User => "For all users with a tag that lets them use this API.",
            Self::Monitor => "For users tagged monitoring or administrator.",
            Self::Policymaker => "For users tagged policymaker or administrator.",
            Self::Administrator => "For users tagged administrator.",
            Self::Vhost => {
                "For users with permissions in the virtual host, or tagged administrator."
            }
            Self::VhostOrMonitor => {
                "For users with permissions in the virtual host, or tagged monitoring or administrator."
            }
            Self::PolicymakerInVhost => {
                "For users tagged policymaker with permissions in the virtual host, or tagged administrator."
            }
            Self::SelfOrMonitor => {
                "For the user whom it is about, and users tagged monitoring or administrator."
            }
            Self::SelfOrAdministrator => {
                "For the user whom it is about, and users tagged administrator."
            }
        }
    }

    /// Refuses those whose tags do not suffice. `user` is whom the path names; of a connection,
    /// only its handler knows whose it is.
    fn check_tags(self, access: &Access, user: Option<&str>) -> Result<(), Error> {
        match (self, user) {
            (Self::Public | Self::User | Self::Vhost | Self::VhostOrMonitor, _) => Ok(()),
            (Self::Monitor, _) => access.require_monitor(),
            (Self::Policymaker | Self::PolicymakerInVhost, _) => access.require_policymaker(),
            (Self::Administrator, _) => access.require_administrator(),
            (Self::SelfOrMonitor, Some(user)) => access.require_self_or_monitor(user),
            (Self::SelfOrAdministrator, Some(user)) => access.require_self_or_administrator(user),
            (Self::SelfOrMonitor | Self::SelfOrAdministrator, None) => Ok(()),
        }
    }

    /// Refuses those who may not know of a virtual host, and one that does not exist.
    fn check_vhost(self, access: &Access, table: &Table, vhost: &str) -> Result<(), Error> {
        match self {
            Self::Vhost | Self::PolicymakerInVhost => access.require_vhost_access(table, vhost),
            Self::VhostOrMonitor if access.is_monitor() && table.vhost_exists(vhost) => Ok(()),
            Self::VhostOrMonitor => access.require_vhost_access(table, vhost),
            // Where a virtual host is to be made, there is none yet.
            Self::Public
            | Self::User
            | Self::Monitor
            | Self::Policymaker
            | Self::Administrator
            | Self::SelfOrMonitor
            | Self::SelfOrAdministrator => Ok(()),
        }
    }
}

/// The names in a path, unless they are no UTF-8.
type RawParamsResult = Result<RawPathParams, RawPathParamsRejection>;

fn path_param<'a>(params: &'a RawPathParams, wanted: &str) -> Option<&'a str> {
    let found = params.iter().find(|(name, _)| *name == wanted);
    found.map(|(_, value)| value)
}

/// Lets those through who have logged in, if they need to, and whose tags suffice.
pub(crate) async fn authorize_user(
    State(node): State<Arc<Node>>,
    path: MatchedPath,
    params: RawParamsResult,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(rule) = operations::find_access_rule(request.method(), path.as_str()) else {
        return Error::method_not_allowed().into_response();
    };
    request.extensions_mut().insert(rule);
    if rule == AccessRule::Public {
        return next.run(request).await;
    }
    // Names that cannot be read are refused further on.
    let user = params
        .as_ref()
        .ok()
        .and_then(|params| path_param(params, "user"));
    let authorize = |access: &Access| rule.check_tags(access, user);
    access::authenticate_request(&node, authorize, request, next).await
}

/// Lets those through who may know of the virtual host that the path names, if it names one.
pub(crate) async fn authorize_vhost(
    State(node): State<Arc<Node>>,
    Extension(rule): Extension<AccessRule>,
    access: Option<Extension<Access>>,
    params: RawParamsResult,
    request: Request,
    next: Next,
) -> Result<Response, Error> {
    let params = params.map_err(|rejection| Error::bad_request(rejection.body_text()))?;
    if let (Some(Extension(access)), Some(vhost)) = (access, path_param(&params, "vhost")) {
        rule.check_vhost(&access, &node.metadata().table().read(), vhost)?;
    }
    Ok(next.run(request).await)
}
