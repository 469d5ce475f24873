//! The user and the virtual host in a development node's URLs.

use super::error::DevError;
use crate::config::ConfigFile;
use percent_encoding::utf8_percent_encode;
use std::net::SocketAddr;
use warren_model::URL_ESCAPED;
use warren_node::{FirstUser, Node, verify_password};

/// The permission pattern that matches every name.
pub(super) const ALL_NAMES: &str = ".*";

/// The node's first user and virtual host. They exist whatever the definitions contain.
pub(super) struct Login {
    pub(super) user: String,
    password: String,
    pub(super) vhost: String,
}

impl Login {
    pub(super) fn of(file: &ConfigFile) -> Self {
        let default = file.default.clone();
        Self {
            user: default.user.unwrap_or_else(|| FirstUser::GUEST.to_owned()),
            password: default
                .password
                .unwrap_or_else(|| FirstUser::GUEST.to_owned()),
            vhost: default.vhost.unwrap_or_else(|| "/".to_owned()),
        }
    }

    /// Returns the URL with which a client logs in at `address`.
    pub(super) fn url(&self, scheme: &str, address: SocketAddr) -> String {
        let vhost = utf8_percent_encode(&self.vhost, URL_ESCAPED);
        format!("{}/{vhost}", self.server_url(scheme, address))
    }

    /// Like [`Self::url`], for a protocol whose URLs name no virtual host.
    pub(super) fn server_url(&self, scheme: &str, address: SocketAddr) -> String {
        let [user, password] =
            [&self.user, &self.password].map(|part| utf8_percent_encode(part, URL_ESCAPED));
        format!("{scheme}://{user}:{password}@{address}")
    }

    /// Checks that the login still works after an import, which may have redefined the user. Reduced
    /// rights cause only a warning, because a test may be about them.
    pub(super) fn check(&self, node: &Node) -> Result<(), DevError> {
        let (user, is_unrestricted) = {
            let table = node.metadata().table().read();
            let permission = table.permission(&self.user, &self.vhost);
            let is_unrestricted =
                permission.is_some_and(|p| [&p.configure, &p.write, &p.read] == [ALL_NAMES; 3]);
            (table.user(&self.user).cloned(), is_unrestricted)
        };
        let password = self.password.as_bytes();
        let user = user
            .filter(|user| verify_password(user.hashing, &user.password_hash, password))
            .ok_or_else(|| DevError::OtherPassword(self.user.clone()))?;
        if !is_unrestricted || !user.tags.iter().any(|tag| tag == "administrator") {
            tracing::warn!(
                user = self.user,
                "the definitions restrict the user in the node's URLs; for full access, choose another with --set default.user=NAME"
            );
        }
        Ok(())
    }
}
