//! Authorization, following RabbitMQ 4.3. The [`operations`] table assigns an `AccessRule` to every
//! operation.
//!
//! The router applies two middleware functions. `authorize_user` looks up the operation's rule,
//! authenticates the request and checks the user's tags. `authorize_vhost` runs once the routing
//! table is up to date, and checks the user's permissions in the virtual host named in the path.
//! Handlers check only the things that the path does not determine: which user owns a connection,
//! and which virtual hosts a cluster-wide listing covers.
//!
//! # Invariants
//!
//! - An operation without a rule is refused, so a new route cannot be left open by mistake.
//! - A virtual host that the user may not access gets the response of one that does not exist. The
//!   audit log records the real reason.
//!
//! # Differences from RabbitMQ
//!
//! - A user who sees a virtual host or policy in a listing may also request it by name. RabbitMQ
//!   requires an additional tag for that.
//! - The routes for consumers and queue leaders do not reveal to every user whether a virtual host
//!   exists.

use crate::auth::access;
use crate::auth::access::Access;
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

/// Specifies which users may call an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessRule {
    /// No authentication is required.
    Public,
    /// Any API user. The handler filters the response for each user.
    User,
    /// Users tagged `monitoring` or `administrator`.
    Monitor,
    /// Users tagged `policymaker` or `administrator`.
    Policymaker,
    /// Users tagged `administrator`.
    Administrator,
    /// Users with permissions in the virtual host, and administrators.
    Vhost,
    /// Users with permissions in the virtual host, monitoring users and administrators.
    VhostOrMonitor,
    /// Policymakers who have permissions in the virtual host, and administrators.
    PolicymakerInVhost,
    /// The user that the request refers to, monitoring users and administrators.
    SelfOrMonitor,
    /// The user that the request refers to, and administrators.
    SelfOrAdministrator,
}

impl AccessRule {
    /// Describes the rule for the OpenAPI document.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Public => "Requires no authentication.",
            Self::User => "Requires the management, policymaker, monitoring or administrator tag.",
            Self::Monitor => "Requires the monitoring or administrator tag.",
            Self::Policymaker => "Requires the policymaker or administrator tag.",
            Self::Administrator => "Requires the administrator tag.",
            Self::Vhost => "Requires permissions in the virtual host, or the administrator tag.",
            Self::VhostOrMonitor => {
                "Requires permissions in the virtual host, or the monitoring or administrator tag."
            }
            Self::PolicymakerInVhost => {
                "Requires the policymaker tag and permissions in the virtual host, or the administrator tag."
            }
            Self::SelfOrMonitor => {
                "Requires the monitoring or administrator tag, unless the request refers to the calling user."
            }
            Self::SelfOrAdministrator => {
                "Requires the administrator tag, unless the request refers to the calling user."
            }
        }
    }

    /// Fails if the caller's tags do not satisfy the rule. `user` is the user named in the path. It
    /// is `None` for a connection, whose handler checks the ownership.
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

    /// If the rule depends on the virtual host, fails if it does not exist or the user may not
    /// access it.
    fn check_vhost(self, access: &Access, table: &Table, vhost: &str) -> Result<(), Error> {
        match self {
            Self::Vhost | Self::PolicymakerInVhost => access.require_vhost_access(table, vhost),
            Self::VhostOrMonitor if access.is_monitor() && table.vhost_exists(vhost) => Ok(()),
            Self::VhostOrMonitor => access.require_vhost_access(table, vhost),
            // These rules must not require the virtual host to exist: the request may be creating
            // it.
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

/// The path parameters, or an error if they are not valid UTF-8.
type RawParamsResult = Result<RawPathParams, RawPathParamsRejection>;

fn path_param<'a>(params: &'a RawPathParams, wanted: &str) -> Option<&'a str> {
    let found = params.iter().find(|(name, _)| *name == wanted);
    found.map(|(_, value)| value)
}

/// Middleware that authenticates the request, unless the operation is public, and checks the user's
/// tags.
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
    // `authorize_vhost` rejects invalid path parameters later.
    let user = params
        .as_ref()
        .ok()
        .and_then(|params| path_param(params, "user"));
    let authorize = |access: &Access| rule.check_tags(access, user);
    access::authenticate_request(&node, authorize, request, next).await
}

/// Middleware that checks the user's access to the virtual host in the path, if there is one.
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
