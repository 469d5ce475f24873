//! Authorization, following RabbitMQ 4.3. Every route declares an `AccessRule`, and the
//! router's middleware enforces it.
//!
//! Handlers check only the things that the path does not determine: which user owns a connection,
//! and which virtual hosts a cluster-wide listing covers.
//!
//! # Invariants
//!
//! - A virtual host that the user may not access gets the response of one that does not exist. The
//!   audit log records the real reason.
//!
//! # Differences from RabbitMQ
//!
//! - A user who sees a virtual host or policy in a listing may also request it by name. RabbitMQ
//!   requires an additional tag for that.
//! - Policymakers may read the status of the links that they may define.
//! - The routes for consumers and queue leaders do not reveal to every user whether a virtual host
//!   exists.

use crate::auth::access::Access;
use crate::error::Error;
use warren_routing::Table;

/// Specifies which users may call an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessRule {
    /// No authentication is required.
    Public,
    /// Like `Monitor`, but public where tenants cannot call it or the operator has chosen that.
    ObjectMetrics,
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
    /// Monitoring users, administrators, and policymakers in the virtual hosts that they may access.
    MonitorOrPolicymaker,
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
            Self::ObjectMetrics => {
                "Requires the monitoring or administrator tag, except on a configured metrics listener, and for anonymous requests from loopback."
            }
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
            Self::MonitorOrPolicymaker => {
                "Requires the monitoring or administrator tag, or the policymaker tag and permissions in the virtual host."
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
    pub(crate) fn check_tags(self, access: &Access, user: Option<&str>) -> Result<(), Error> {
        match (self, user) {
            (Self::Public | Self::User | Self::Vhost | Self::VhostOrMonitor, _) => Ok(()),
            (Self::Monitor | Self::ObjectMetrics, _) => access.require_monitor(),
            (Self::Policymaker | Self::PolicymakerInVhost, _) => access.require_policymaker(),
            (Self::MonitorOrPolicymaker, _) => access
                .require_policymaker()
                .or_else(|_| access.require_monitor()),
            (Self::Administrator, _) => access.require_administrator(),
            (Self::SelfOrMonitor, Some(user)) => access.require_self_or_monitor(user),
            (Self::SelfOrAdministrator, Some(user)) => access.require_self_or_administrator(user),
            (Self::SelfOrMonitor | Self::SelfOrAdministrator, None) => Ok(()),
        }
    }

    /// If the rule depends on the virtual host, fails if it does not exist or the user may not
    /// access it.
    pub(crate) fn check_vhost(
        self,
        access: &Access,
        table: &Table,
        vhost: &str,
    ) -> Result<(), Error> {
        match self {
            Self::Vhost | Self::PolicymakerInVhost => access.require_vhost_access(table, vhost),
            Self::VhostOrMonitor | Self::MonitorOrPolicymaker
                if access.is_monitor() && table.vhost_exists(vhost) =>
            {
                Ok(())
            }
            Self::VhostOrMonitor | Self::MonitorOrPolicymaker => {
                access.require_vhost_access(table, vhost)
            }
            // These rules must not require the virtual host to exist: the request may be creating
            // it.
            Self::Public
            | Self::ObjectMetrics
            | Self::User
            | Self::Monitor
            | Self::Policymaker
            | Self::Administrator
            | Self::SelfOrMonitor
            | Self::SelfOrAdministrator => Ok(()),
        }
    }
}
