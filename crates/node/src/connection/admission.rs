//! Admits an authenticated connection to a virtual host, whatever its protocol.

use super::ConnectionHandles;
use crate::auth::audit::{self, Actor};
use crate::auth::limits::{ConnectionLimits, CountedConnection};
use crate::auth::principal::Principal;
use warren_model::Refusal;
use warren_protocol::NOT_ALLOWED;

impl ConnectionHandles {
    /// Checks the connection limits and the user's access, and counts the connection. The caller
    /// returns the result to the usage tracker when the connection closes.
    pub(super) fn admit(
        &self,
        principal: &Principal,
        actor: &Actor,
        vhost: &str,
    ) -> Result<Option<CountedConnection>, Refusal> {
        let table = self.cluster.metadata().table().read();
        if !table.vhost_exists(vhost) {
            return Err(Refusal::new(
                NOT_ALLOWED,
                format!("vhost {vhost} not found"),
            ));
        }
        // Such a connection has no socket, and must not take the place of a client.
        if principal.is_unrestricted_link(&table) {
            return Ok(None);
        }
        let permitted = principal.check_vhost(&table, vhost);
        let limits = ConnectionLimits::lookup(&table, vhost, &actor.user);
        drop(table);
        let counted = (self.access.usage).open(vhost, &actor.user, limits, permitted.is_ok())?;
        if let Err(Refusal { text: reason, .. }) = permitted {
            if !principal.has_open_questions() {
                audit::change_refused(actor, "connection.open", vhost, "", &reason);
            }
            return Err(Refusal::new(NOT_ALLOWED, reason));
        }
        self.access.usage_changed();
        Ok(counted)
    }
}
