//! Recovery from an administrator lockout: a person with access to a node's host creates or resets
//! an administrator.
//!
//! Users are cluster-wide, so this is an ordinary metadata change and needs a quorum. The caller,
//! which is the server's local socket, is responsible for authorization.

use crate::audit::Actor;
use crate::auth::AccessControl;
use std::time::Duration;
use warren_consensus::ProposeError;
use warren_model::{Command, CommandOutcome, Refusal};

/// How long to wait for the change to commit.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// AMQP's limit on the length of a name.
const NAME_BYTES_MAX: usize = 255;
const ADMINISTRATOR: &str = "administrator";

/// Why an administrator was not recovered.
#[derive(Debug, thiserror::Error)]
pub enum RecoverAdministratorError {
    /// The name has this invalid length.
    #[error("the user name must be 1 to {NAME_BYTES_MAX} bytes long, not {0}")]
    NameLength(usize),
    /// The password is empty.
    #[error("the password must not be empty")]
    EmptyPassword,
    /// The node has no users yet.
    #[error("this node has not bootstrapped or joined a cluster yet")]
    NoCluster,
    /// The change is not known to have committed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The routing table refused the change.
    #[error("{}", .0.text)]
    Refused(Refusal),
    /// The change must be proposed again.
    #[error("cluster membership is changing; try again")]
    MembershipChanging,
}

impl AccessControl {
    /// Sets a user's password and adds the administrator tag, creating the user if needed. Returns
    /// a confirmation for the operator.
    pub async fn recover_administrator(
        &self,
        name: &str,
        password: &str,
        actor: Actor,
    ) -> Result<String, RecoverAdministratorError> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Err(RecoverAdministratorError::NameLength(name.len()));
        }
        if password.is_empty() {
            return Err(RecoverAdministratorError::EmptyPassword);
        }
        let existing = {
            let table = self.cluster.metadata().table().read();
            if table.cluster().is_none() {
                return Err(RecoverAdministratorError::NoCluster);
            }
            table.user(name).cloned()
        };
        let mut user = existing.unwrap_or_else(|| self.new_user(name, Vec::new()));
        if !user.tags.iter().any(|tag| tag == ADMINISTRATOR) {
            user.tags.push(ADMINISTRATOR.into());
        }
        self.set_password(&mut user, password).await;
        let proposed =
            self.proposer
                .propose_for(&|| actor.clone(), Command::PutUser(user), RECOVERY_TIMEOUT);
        match proposed.await?.outcome {
            CommandOutcome::Refused(refusal) => {
                return Err(RecoverAdministratorError::Refused(refusal));
            }
            CommandOutcome::Retry => return Err(RecoverAdministratorError::MembershipChanging),
            CommandOutcome::Done | CommandOutcome::Queue { .. } => {}
        }
        let from = if self
            .cluster
            .settings()
            .loopback_users
            .iter()
            .any(|u| u == name)
        {
            ", from localhost only (limits.loopback_users)"
        } else {
            ""
        };
        Ok(format!(
            "user '{name}' is an administrator and can log in with its new password{from}"
        ))
    }
}
