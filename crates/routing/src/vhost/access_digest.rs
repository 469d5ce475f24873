//! A digest of a user's access to a virtual host, by which two tables can be compared.

use crate::record;
use crate::table::Table;
use crate::table::accounts::Account;

impl Table {
    /// Returns a value that changes with the existence of the virtual host, the user's record, and
    /// the user's permissions there. Nodes exchange it, so it is part of the peer protocol.
    pub fn access_digest(&self, user: &str, vhost: &str) -> u64 {
        let mut hasher = blake3::Hasher::new();
        let mut add = |bytes: &[u8]| {
            hasher.update(&(bytes.len() as u64).to_be_bytes());
            hasher.update(bytes);
        };
        add(&[self.vhost_exists(vhost).into()]);
        add(&self.user(user).map_or_else(Vec::new, record::user_value));
        add(&self
            .permission(user, vhost)
            .map_or_else(Vec::new, record::permission_value));
        let topics = self.accounts.get(user).into_iter();
        for topic in topics.flat_map(Account::topic_permissions) {
            if topic.vhost == vhost {
                add(topic.exchange.as_bytes());
                add(&record::topic_permission_value(topic));
            }
        }
        let mut digest = [0; 8];
        hasher.finalize_xof().fill(&mut digest);
        u64::from_be_bytes(digest)
    }
}
