//! Access rights, as in RabbitMQ 4.3: every operation has a [`Right`], which stands with it in
//! [`operations`].
//!
//! Departs from RabbitMQ: whoever sees a virtual host or a policy in a list may ask for it by its
//! name, too, where RabbitMQ wants another tag for that; and the routes for consumers and for
//! leaders of queues do not tell everybody whether there is a virtual host.
//!
//! Flow: [`log_in`] finds the operation's right, asks for a login and looks at the user's tags;
//! [`enter`], once the table is current, looks at the user's permissions in the virtual host that
//! the path names. Handlers decide only what the path does not say: whose a connection is, and
//! which virtual hosts a list is about that names none ([`Access::vhosts`]).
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
pub(crate) enum Right {
    /// Everybody, without a login.
    Everybody,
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
    OwnOrMonitor,
    /// The user whom it is about, and administrators.
    OwnOrAdministrator,
}

impl Right {
    /// For people.
    pub(crate) fn described(self) -> &'static str {
        match self {
            Self::Everybody => "For everybody, without a login.",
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
            Self::OwnOrMonitor => {
                "For the user whom it is about, and users tagged monitoring or administrator."
            }
            Self::OwnOrAdministrator => {
                "For the user whom it is about, and users tagged administrator."
            }
        }
    }

    /// Refuses those whose tags do not suffice. `user` is whom the path names; of a connection,
    /// only its handler knows whose it is.
    fn check_tags(self, access: &Access, user: Option<&str>) -> Result<(), Error> {
        match (self, user) {
            (Self::Everybody | Self::User | Self::Vhost | Self::VhostOrMonitor, _) => Ok(()),
            (Self::Monitor, _) => access.monitor(),
            (Self::Policymaker | Self::PolicymakerInVhost, _) => access.policymaker(),
            (Self::Administrator, _) => access.administrator(),
            (Self::OwnOrMonitor, Some(user)) => access.own_or_monitor(user),
            (Self::OwnOrAdministrator, Some(user)) => access.own_or_administrator(user),
            (Self::OwnOrMonitor | Self::OwnOrAdministrator, None) => Ok(()),
        }
    }

    /// Refuses those who may not know of a virtual host, and one that does not exist.
    fn check_vhost(self, access: &Access, table: &Table, vhost: &str) -> Result<(), Error> {
        match self {
            Self::Vhost | Self::PolicymakerInVhost => access.enter(table, vhost),
            Self::VhostOrMonitor if access.is_monitor() && table.vhost_exists(vhost) => Ok(()),
            Self::VhostOrMonitor => access.enter(table, vhost),
            // Where a virtual host is to be made, there is none yet.
            Self::Everybody
            | Self::User
            | Self::Monitor
            | Self::Policymaker
            | Self::Administrator
            | Self::OwnOrMonitor
            | Self::OwnOrAdministrator => Ok(()),
        }
    }
}

/// The names in a path, unless they are no UTF-8.
type Names = Result<RawPathParams, RawPathParamsRejection>;

fn named<'a>(names: &'a RawPathParams, wanted: &str) -> Option<&'a str> {
    let found = names.iter().find(|(name, _)| *name == wanted);
    found.map(|(_, value)| value)
}

/// Lets those through who have logged in, if they need to, and whose tags suffice.
pub(crate) async fn log_in(
    State(node): State<Arc<Node>>,
    path: MatchedPath,
    names: Names,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(right) = operations::right(request.method(), path.as_str()) else {
        return Error::no_such_method().into_response();
    };
    request.extensions_mut().insert(right);
    if right == Right::Everybody {
        return next.run(request).await;
    }
    // Names that cannot be read are refused further on.
    let user = names.as_ref().ok().and_then(|names| named(names, "user"));
    let may = |access: &Access| right.check_tags(access, user);
    access::log_in(&node, may, request, next).await
}

/// Lets those through who may know of the virtual host that the path names, if it names one.
pub(crate) async fn enter(
    State(node): State<Arc<Node>>,
    Extension(right): Extension<Right>,
    access: Option<Extension<Access>>,
    names: Names,
    request: Request,
    next: Next,
) -> Result<Response, Error> {
    let names = names.map_err(|rejection| Error::bad_request(rejection.body_text()))?;
    if let (Some(Extension(access)), Some(vhost)) = (access, named(&names, "vhost")) {
        right.check_vhost(&access, &node.metadata().table().read(), vhost)?;
    }
    Ok(next.run(request).await)
}
