//! The way back in when nobody can log in: whoever has a node's machine makes an administrator
//! through it.
//!
//! Users belong to the whole cluster, so it is a change like any other, and needs a majority. The
//! caller decides who may ask: see the server's local socket.

use crate::access::AccessControl;
use crate::access::audit::Actor;
use std::time::Duration;
use warren_model::{Command, CommandOutcome};

/// How long the cluster may take.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// AMQP's limit of names.
const NAME_BYTES_MAX: usize = 255;
const ADMINISTRATOR: &str = "administrator";

impl AccessControl<'_> {
    /// Gives a user this password and makes it an administrator; one that is not there is made.
    /// Returns what there is to know, or why nothing has changed.
    pub async fn recover_administrator(
        self,
        name: &str,
        password: &str,
        actor: Actor,
    ) -> Result<String, String> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Err(format!(
                "a user's name has 1 to {NAME_BYTES_MAX} bytes, not {}",
                name.len()
            ));
        }
        if password.is_empty() {
            return Err("an empty password opens nothing: give another one".into());
        }
        let existing = {
            let table = self.node.metadata().table().read();
            if table.cluster().is_none() {
                return Err("this node has not founded or joined a cluster so far".into());
            }
            table.user(name).cloned()
        };
        let mut user = existing.unwrap_or_else(|| self.new_user(name, Vec::new()));
        if !user.tags.iter().any(|tag| tag == ADMINISTRATOR) {
            user.tags.push(ADMINISTRATOR.into());
        }
        self.set_password(&mut user, password).await;
        let proposed =
            self.node
                .propose_for(&|| actor.clone(), Command::PutUser(user), RECOVERY_TIMEOUT);
        match proposed.await.map_err(|error| error.to_string())?.outcome {
            CommandOutcome::Refused(refusal) => return Err(refusal.text),
            CommandOutcome::Retry => return Err("nodes come and go: try again".into()),
            CommandOutcome::Done | CommandOutcome::Queue { .. } => {}
        }
        let from = if self
            .node
            .settings()
            .loopback_users
            .iter()
            .any(|u| u == name)
        {
            ", from a node's own machine only (limits.loopback_users)"
        } else {
            ""
        };
        Ok(format!(
            "user '{name}' is an administrator and can log in with its new password{from}"
        ))
    }
}
