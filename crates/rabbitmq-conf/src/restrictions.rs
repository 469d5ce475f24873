//! Finds the settings that keep clients out of RabbitMQ and that Warren cannot enforce.
//!
//! A node that only warned about them would admit those clients, so it refuses to start.

use crate::auth::backend_name;
use crate::convert::Conversion;
use crate::parse::Setting;
use crate::{Error, reasons};

/// The keys that decide who is admitted, each with Warren's key for the same matter.
const ACCESS: &[(&str, Option<&str>)] = &[
    ("anonymous_login_user", Some("auth.anonymous_user")),
    ("auth_backends", Some("auth.backends")),
    ("auth_cache.cached_backend", Some("auth.backends")),
    ("auth_mechanisms", None),
    ("default_pass", Some("default.password")),
    ("default_permissions", None),
    ("default_user", Some("default.user")),
    ("default_user_tags", Some("default.tags")),
    ("http_dispatch.auth_backends", Some("auth.backends")),
    ("listeners.tcp", Some("amqp.listen")),
    ("loopback_users", Some("limits.loopback_users")),
    ("management.listener", Some("http.listen")),
    ("management.ssl", Some("http.tls_listen")),
    ("management.tcp", Some("http.listen")),
    ("prometheus.ssl", Some("metrics.tls_listen")),
    ("prometheus.tcp", Some("metrics.listen")),
    ("ssl_options", Some("client_tls.verify")),
    ("stream.listeners.tcp", Some("stream.listen")),
];

/// A setting without which more clients are admitted.
pub(crate) struct Restriction {
    pub(crate) setting: Setting,
    /// The consequence of ignoring the setting.
    pub(crate) consequence: &'static str,
    /// Warren's key with which the operator decides the same matter, if there is one.
    pub(crate) replacement: Option<&'static str>,
}

impl Conversion {
    /// Checks that the result admits no client that RabbitMQ refuses. `is_own` tells whether
    /// Warren's own configuration sets a key.
    ///
    /// # Errors
    /// Names the first setting that was not converted and is not replaced.
    pub fn check_restrictions(&self, is_own: impl Fn(&str) -> bool) -> Result<(), Error> {
        let mut all = self.restrictions.iter();
        let Some(lost) = all.find(|each| !each.replacement.is_some_and(&is_own)) else {
            return Ok(());
        };
        let alternative = lost.replacement.map(|key| format!(", or set {key}"));
        let problem = format!(
            "{} cannot be converted, so {}; remove the setting to accept that{}",
            lost.setting.key,
            lost.consequence,
            alternative.unwrap_or_default()
        );
        Err(Error::invalid(&lost.setting.location, problem))
    }

    /// Skips the Erlang terms that have no translation. Those that concern access are restrictions.
    pub(crate) fn skip_untranslated(&mut self) {
        for setting in std::mem::take(&mut self.settings.untranslated) {
            // Other options of a listener, such as its ciphers, admit nobody.
            let key = match setting.key.rsplit_once('.') {
                Some((_, "verify_fun")) if !setting.key.starts_with("auth_") => "ssl_options",
                Some((listener, "ip")) => listener,
                _ => setting.key.as_str(),
            };
            if let Some((_, replacement)) = ACCESS.iter().find(|row| row.0 == key) {
                self.restrictions.push(Restriction {
                    setting: setting.clone(),
                    consequence: "clients that RabbitMQ refuses might be admitted",
                    replacement: *replacement,
                });
            }
            let reason = reasons::reason(&setting).unwrap_or("the Erlang term cannot be converted");
            self.skip(setting, reason);
        }
    }

    /// Turns anonymous logins off if RabbitMQ does not offer them, or if their credentials are
    /// unusable. Call this before any of `auth_mechanisms` is converted.
    pub(crate) fn restrict_anonymous_login(&mut self) {
        let is_listed = self
            .settings
            .remaining
            .iter()
            .any(|s| s.is_under("auth_mechanisms") && s.value == "ANONYMOUS");
        if (self.settings.has_under("auth_mechanisms") && !is_listed)
            || self.is_skipped("anonymous_login_user")
            || self.is_skipped("anonymous_login_pass")
        {
            self.set("auth.anonymous_user", "none");
        }
    }

    /// Records the restrictions among the settings that no conversion has taken.
    pub(crate) fn find_restrictions(&mut self) {
        let remaining = self.settings.remaining.iter();
        let found: Vec<_> = remaining.filter_map(|s| self.restriction_of(s)).collect();
        self.restrictions.extend(found);
    }

    fn restriction_of(&self, setting: &Setting) -> Option<Restriction> {
        let verify = self.get("client_tls.verify").and_then(|mode| mode.as_str());
        // These settings do not concern the WebSocket plugins.
        let verify = verify.filter(|_| !self.has_websocket_certificate);
        let is_on = !matches!(setting.flag(), Ok(false));
        let (consequence, replacement) = match setting.key.as_str() {
            "ssl_options.crl_check" if is_on && verify.is_some_and(|mode| mode != "none") => {
                ("revoked certificates would be accepted", None)
            }
            "management.disable_basic_auth" if is_on => (
                "the HTTP API would accept passwords",
                Some("auth.disable_basic_auth"),
            ),
            _ if setting.is_under("http_dispatch.auth_backends")
                && !self.is_sole_backend(setting) =>
            {
                (
                    "the HTTP API would use the backends of AMQP clients",
                    Some("auth.backends"),
                )
            }
            _ if setting.is_under("auth_mechanisms") && !self.offers_passwords() => {
                ("clients could log in with a password", None)
            }
            _ if setting.is_under("trust_store")
                && verify.is_some_and(|mode| mode != "required") =>
            {
                (
                    "TLS clients would need no certificate",
                    Some("client_tls.verify"),
                )
            }
            _ if is_variable_requiring_tls(setting) && verify.is_none() => (
                "clients would connect without TLS",
                Some("client_tls.certificate"),
            ),
            key if is_on && verify != Some("required") && self.requires_https_certificate(key) => (
                "HTTPS clients would need no certificate",
                Some("client_tls.verify"),
            ),
            _ => return None,
        };
        Some(Restriction {
            setting: setting.clone(),
            consequence,
            replacement,
        })
    }

    /// Whether the setting names the internal backend, and AMQP clients use no other.
    fn is_sole_backend(&self, setting: &Setting) -> bool {
        backend_name(&setting.value) == Some("internal") && self.get("auth.backends").is_none()
    }

    fn offers_passwords(&self) -> bool {
        let mut remaining = self.settings.remaining.iter();
        remaining.any(|s| {
            s.is_under("auth_mechanisms") && s.value.to_ascii_uppercase().ends_with("PLAIN")
        })
    }

    /// Whether `key` is the flag with which an HTTPS listener requires a client certificate.
    fn requires_https_certificate(&self, key: &str) -> bool {
        let Some(prefix) = key.strip_suffix(".fail_if_no_peer_cert") else {
            return false;
        };
        let listener = match prefix {
            "management.ssl" | "management.listener.ssl_opts" => "http.tls_listen",
            "prometheus.ssl" => "metrics.tls_listen",
            _ => return false,
        };
        let verify = self.settings.get(&format!("{prefix}.verify"));
        self.get(listener).is_some()
            && verify.is_some_and(|s| s.value.eq_ignore_ascii_case("verify_peer"))
    }
}

/// Whether an obsolete variable of RabbitMQ's image turns TLS on or demands client certificates.
/// The other TLS variables keep no client out by themselves.
fn is_variable_requiring_tls(setting: &Setting) -> bool {
    let name = setting.key.strip_prefix("RABBITMQ_");
    match name.and_then(|name| name.split_once("SSL_")) {
        Some((_, "CERTFILE" | "KEYFILE")) => true,
        Some((_, "FAIL_IF_NO_PEER_CERT")) => {
            !["false", "off", "no", "0"].contains(&setting.value.to_ascii_lowercase().as_str())
        }
        _ => false,
    }
}
