//! `[stomp]`: the TCP listeners for STOMP, and the settings of all STOMP connections.

use super::{ConfigError, ConfigFile, ListenAddresses, units};
use crate::listen::proxy::TrustedProxies;
use serde::Deserialize;
use warren_model::stomp::StompSettings;

/// `[stomp]`. [`StompSettings`] describes the keys that have no comment.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StompSection {
    /// TCP addresses. There is none by default.
    pub listen: ListenAddresses,
    /// TCP addresses for clients with TLS.
    pub tls_listen: ListenAddresses,
    /// The addresses whose connections begin with a PROXY protocol header.
    pub trusted_proxies: TrustedProxies,
    /// If it is unset, `default.vhost` applies.
    vhost: Option<String>,
    topic_exchange: String,
    /// The user of a client that sends no `login` header.
    default_user: Option<String>,
    /// That user's password.
    default_password: Option<String>,
    certificate_login: bool,
    #[serde(deserialize_with = "units::bytes")]
    frame_bytes_max: u32,
}

impl Default for StompSection {
    fn default() -> Self {
        let defaults = StompSettings::default();
        Self {
            listen: ListenAddresses::default(),
            tls_listen: ListenAddresses::default(),
            trusted_proxies: TrustedProxies::default(),
            vhost: None,
            topic_exchange: defaults.topic_exchange,
            default_user: None,
            default_password: None,
            certificate_login: defaults.certificate_login,
            frame_bytes_max: defaults.frame_bytes_max,
        }
    }
}

impl ConfigFile {
    /// Returns the settings of STOMP connections.
    pub fn stomp_settings(&self) -> StompSettings {
        let section = &self.stomp;
        let (user, password) = (&section.default_user, &section.default_password);
        StompSettings {
            vhost: self.vhost_or_default(section.vhost.as_deref()),
            topic_exchange: section.topic_exchange.clone(),
            default_login: user.clone().zip(password.clone()),
            certificate_login: section.certificate_login,
            frame_bytes_max: section.frame_bytes_max,
        }
    }

    pub(super) fn validate_stomp(&self) -> Result<(), ConfigError> {
        match (&self.stomp.default_user, &self.stomp.default_password) {
            (Some(user), Some(_)) => self.check_name("stomp.default_user", user)?,
            (Some(user), None) => {
                let allowed = "set stomp.default_password too";
                return self.invalid("stomp.default_user", format!("{user:?}"), allowed);
            }
            (None, Some(_)) => {
                let allowed = "set stomp.default_user too";
                return self.invalid("stomp.default_password", "(hidden)", allowed);
            }
            (None, None) => {}
        }
        let settings = self.stomp_settings();
        self.check_name("stomp.vhost", &settings.vhost)?;
        self.check_name("stomp.topic_exchange", &settings.topic_exchange)?;
        self.check_certificate_login("stomp.certificate_login", settings.certificate_login)?;
        let bytes = settings.frame_bytes_max;
        self.check_range("stomp.frame_bytes_max", bytes, 1024..=512 << 20)
    }
}
