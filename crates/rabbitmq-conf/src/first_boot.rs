//! Converts the settings of a new cluster: its user, its virtual hosts and its definitions.
//!
//! Invariant: the result creates no user that RabbitMQ would not create, and gives that user no
//! other password and no further rights.

use crate::Error;
use crate::convert::Conversion;
use crate::parse::Setting;

/// With any of these settings, RabbitMQ creates no default user.
const DEFINITIONS: [&str; 4] = [
    "definitions.import_backend",
    "definitions.local.path",
    "load_definitions",
    "management.load_definitions",
];
const USER: [&str; 4] = [
    "default_user",
    "default_pass",
    "default_user_tags",
    "default_permissions",
];
const NO_USER: &str = "as in RabbitMQ, a node with definitions creates no default user; add the user to the definitions";
const NO_PASSWORD: &str = "default_pass has no usable value, so the node does not start until you set WARREN_DEFAULT_PASSWORD.";

impl Conversion {
    /// Decides whether there is a default user, and converts its tags. Call this after unusable
    /// values have been skipped, and before the texts are converted.
    pub(crate) fn convert_default_user(&mut self) -> Result<(), Error> {
        let is_given = |key: &&str| self.settings.get(key).is_some() || self.is_skipped(key);
        if DEFINITIONS.iter().any(is_given) {
            self.set("default.implicit_user", false);
            let is_of_user = |setting: &Setting| USER.iter().any(|key| setting.is_under(key));
            for setting in self.settings.take_if(is_of_user) {
                self.skip(setting, NO_USER);
            }
            return Ok(());
        }
        let password = self.settings.get("default_pass");
        if self.is_skipped("default_pass") || password.is_some_and(|s| s.value.is_empty()) {
            // The server refuses an empty password. Without the key, it would use `guest`.
            self.set("default.password", "");
            self.notes.push(NO_PASSWORD);
        }
        let (settings, mut tags) = (self.settings.take_under("default_user_tags"), Vec::new());
        for setting in &settings {
            if setting.flag()? {
                tags.extend(setting.key.split_once('.').map(|(_, tag)| tag));
            }
        }
        if !settings.is_empty() {
            self.set("default.tags", tags);
        }
        for access in ["configure", "write", "read"] {
            let key = format!("default_permissions.{access}");
            // An empty pattern permits nothing.
            let unusable = self.is_skipped(&key).then(String::new);
            if let Some(pattern) = self.settings.take(&key).map(|s| s.value).or(unusable) {
                self.set(&format!("default.{access}"), pattern);
            }
        }
        Ok(())
    }
}
