//! Authorization: the permissions that each operation requires of a [`Principal`].
//!
//! An internal user has RabbitMQ's three regular expressions over resource names: configure, write
//! and read. Each session compiles a pattern once, and recompiles it when its text changes in the
//! routing table. An external user has scopes, or the answers of a remote authorizer. A link's
//! session has the permissions that all of its authors have.
//!
//! This module decides on virtual hosts and single resources, and [`topics`] on routing keys.
//! [`topology`] and [`requests`] combine those decisions for each operation.
//!
//! Cost: for an internal user, a check is a map lookup, a string comparison and a regex match. The
//! publish path checks once per cached route.

mod declared_bindings;
mod indirect_routes;
mod mqtt_levels;
mod patterns;
mod requests;
mod topics;
mod topology;

use crate::auth::decisions::Verdict;
use crate::auth::principal::{Principal, Rights};
pub(super) use declared_bindings::BindingReviews;
pub(super) use patterns::PatternCache;
pub use warren_auth::Access;
use warren_auth::Question;
use warren_links::End;
use warren_model::Refusal;
use warren_routing::Table;

/// The prefix of the queue names that the broker generates.
pub const GENERATED_PREFIX: &str = "amq.gen-";
/// Ends a refusal without a decision. Any other ends with a quoted name.
const UNAVAILABLE: &str = "is unavailable";

impl Principal {
    /// Returns whether the user may publish messages with another user's name in `user_id`.
    pub fn may_impersonate(&self, table: &Table) -> bool {
        let Rights::Link(link) = &self.rights else {
            return self.has_tag(table, "impersonator");
        };
        link.has_local_source || link.restricting(table).all(|a| a.may_impersonate(table))
    }

    /// Returns whether the user may see the activity of all virtual hosts.
    fn may_monitor(&self, table: &Table) -> bool {
        let Rights::Link(link) = &self.rights else {
            return self.has_tag(table, "monitoring") || self.is_administrator(table);
        };
        !link.has_unknown_author && link.restricting(table).all(|a| a.may_monitor(table))
    }

    /// Returns whether the user may open the virtual host.
    pub fn may_access_vhost(&self, table: &Table, vhost: &str) -> bool {
        self.vhost_verdict(table, vhost) == Verdict::Allowed
    }

    /// Like [`Self::may_access_vhost`], for a listing. A backend's recent denial may be reused.
    pub fn may_list_vhost(&self, table: &Table, vhost: &str) -> bool {
        if let Rights::Remote(decisions) = &self.rights {
            return decisions.verdict(Question::ListedVhost(vhost.to_owned())) == Verdict::Allowed;
        }
        self.may_access_vhost(table, vhost)
    }

    /// Returns a 403 refusal unless the user may open the virtual host.
    pub fn check_vhost(&self, table: &Table, vhost: &str) -> Result<(), Refusal> {
        self.require(self.vhost_verdict(table, vhost), || {
            format!("vhost '{vhost}'")
        })
    }

    /// Returns whether the user has `access` to the `queue` or `exchange` called `name`.
    pub fn allows(
        &self,
        table: &Table,
        vhost: &str,
        access: Access,
        kind: &'static str,
        name: &str,
    ) -> bool {
        self.resource_verdict(table, vhost, access, kind, name) == Verdict::Allowed
    }

    /// Returns whether the user's messages may enter `queue`. Without a clear decision, the result
    /// is a 403 refusal, because a message that skips a queue is still confirmed.
    pub(crate) fn check_destination(
        &self,
        table: &Table,
        vhost: &str,
        queue: &str,
    ) -> Result<bool, Refusal> {
        let verdict = self.resource_verdict(table, vhost, Access::Write, "queue", queue);
        if verdict == Verdict::Denied {
            return Ok(false);
        }
        self.require(verdict, || format!("queue '{queue}' in vhost '{vhost}'"))?;
        Ok(true)
    }

    /// Returns a 403 refusal unless the user has `access` to the resource. The default exchange is
    /// checked as `amq.default`.
    pub fn check(
        &self,
        table: &Table,
        vhost: &str,
        access: Access,
        kind: &'static str,
        name: &str,
    ) -> Result<(), Refusal> {
        let name = match (kind, name) {
            ("exchange", "") => "amq.default",
            (_, name) => name,
        };
        let verdict = self.resource_verdict(table, vhost, access, kind, name);
        self.require(verdict, || format!("{kind} '{name}' in vhost '{vhost}'"))
    }

    /// Returns a 403 refusal if the user has no permission at all on a name, because a passive
    /// declare would reveal whether the resource exists. As in RabbitMQ, the refusal is that of a
    /// declare.
    pub fn check_any(
        &self,
        table: &Table,
        vhost: &str,
        kind: &'static str,
        name: &str,
    ) -> Result<(), Refusal> {
        let may = |access| self.check(table, vhost, access, kind, name);
        may(Access::Read)
            .or_else(|_| may(Access::Write))
            .or_else(|_| may(Access::Configure))
    }

    fn vhost_verdict(&self, table: &Table, vhost: &str) -> Verdict {
        match &self.rights {
            Rights::Internal(_) => table.permission(self.name(), vhost).is_some().into(),
            Rights::Link(link) => all_allowed(
                link.restricting(table)
                    .map(|a| a.vhost_verdict(table, vhost)),
            ),
            Rights::Scopes(scopes) => scopes.allows_vhost(vhost).into(),
            Rights::Remote(decisions) => decisions.verdict(Question::Vhost(vhost.to_owned())),
        }
    }

    fn resource_verdict(
        &self,
        table: &Table,
        vhost: &str,
        access: Access,
        kind: &'static str,
        name: &str,
    ) -> Verdict {
        match &self.rights {
            Rights::Internal(patterns) => {
                let permission = table.permission(self.name(), vhost);
                let text = permission.map(|permission| match access {
                    Access::Configure => &permission.configure,
                    Access::Write => &permission.write,
                    Access::Read => &permission.read,
                });
                Verdict::from(text.is_some_and(|text| patterns.matches(access, text, name)))
            }
            // A shovel consumes from an exchange through its own queue. A queue that a link's
            // definition names is one of its requirements, and is checked without this exception.
            Rights::Link(link)
                if link.end == End::Source
                    && kind == "queue"
                    && (name.starts_with(GENERATED_PREFIX)
                        || name.starts_with(warren_links::SHOVEL_QUEUE_PREFIX)) =>
            {
                Verdict::Allowed
            }
            Rights::Link(link) => {
                let authors = link.restricting(table);
                all_allowed(authors.map(|a| a.resource_verdict(table, vhost, access, kind, name)))
            }
            Rights::Scopes(scopes) => scopes.allows(vhost, access, name).into(),
            Rights::Remote(decisions) => decisions.verdict(Question::Resource {
                vhost: vhost.to_owned(),
                kind,
                name: name.to_owned(),
                access,
            }),
        }
    }

    pub(super) fn require(
        &self,
        verdict: Verdict,
        object: impl FnOnce() -> String,
    ) -> Result<(), Refusal> {
        let cause = match verdict {
            Verdict::Allowed => return Ok(()),
            Verdict::Denied | Verdict::Rejected => String::new(),
            Verdict::Unavailable(backend) => format!(", backend {backend} {UNAVAILABLE}"),
        };
        Err(Refusal::access_refused(format!(
            "access to {} refused for user '{}'{cause}",
            object(),
            self.refused_name()
        )))
    }

    /// Returns the name for a refusal. For a link, it names the authors.
    pub(super) fn refused_name(&self) -> String {
        let authors = match &self.rights {
            Rights::Link(link) => &link.authors[..],
            Rights::Internal(_) | Rights::Scopes(_) | Rights::Remote(_) => &[],
        };
        let names: Vec<&str> = authors.iter().map(Self::name).collect();
        match names.is_empty() {
            true => self.name().to_owned(),
            false => names.join("' or '"),
        }
    }
}

/// Returns whether a check was refused only because its backend could not be asked.
pub fn is_outage(refusal: &Refusal) -> bool {
    refusal.text.ends_with(UNAVAILABLE)
}

/// Returns the first verdict that does not allow, if there is one.
fn all_allowed(mut verdicts: impl Iterator<Item = Verdict>) -> Verdict {
    let refusal = verdicts.find(|verdict| *verdict != Verdict::Allowed);
    refusal.unwrap_or(Verdict::Allowed)
}
