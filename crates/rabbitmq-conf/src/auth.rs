//! Converts the list of authentication backends, and the settings of those that it uses.

use std::collections::BTreeMap;

use percent_encoding::utf8_percent_encode;
use toml::map::Entry;
use toml::{Table, Value};
use warren_model::URL_ESCAPED;

use crate::Error;
use crate::convert::Conversion;
use crate::parse::Setting;
use crate::restrictions::Restriction;

/// How a setting becomes a key.
#[derive(Clone, Copy)]
enum Kind {
    Text,
    Flag,
    Number,
    /// `setting.N = item`
    List,
    /// `setting.NAME = value`
    Map,
}

use Kind::{Flag, List, Map, Number, Text};

/// RabbitMQ's setting without its prefix, Warren's key, and their kind.
type Rule = (&'static str, &'static str, Kind);

const OAUTH2: &[Rule] = &[
    ("resource_server_id", "resource_server_id", Text),
    ("verify_aud", "verify_aud", Flag),
    ("require_exp", "require_exp", Flag),
    ("issuer", "issuer", Text),
    ("jwks_url", "jwks_uri", Text),
    ("jwks_uri", "jwks_uri", Text),
    ("signing_keys", "signing_keys", Map),
    ("default_key", "default_key", Text),
    ("algorithms", "algorithms", List),
    ("scope_prefix", "scope_prefix", Text),
    ("additional_scopes_key", "additional_scopes_key", Text),
    (
        "preferred_username_claims",
        "preferred_username_claims",
        List,
    ),
    ("https.cacertfile", "ca", Text),
];
const SSO: &[Rule] = &[
    ("oauth_client_id", "client_id", Text),
    ("oauth_client_secret", "client_secret", Text),
    ("oauth_scopes", "scopes", Text),
    (
        "oauth_authorization_endpoint_params",
        "authorization_endpoint_params",
        Map,
    ),
    ("oauth_token_endpoint_params", "token_endpoint_params", Map),
];
const LDAP: &[Rule] = &[
    ("use_starttls", "use_starttls", Flag),
    ("ssl_options.cacertfile", "ca", Text),
    ("user_dn_pattern", "user_dn_pattern", Text),
    ("user_bind_pattern", "user_bind_pattern", Text),
    ("dn_lookup_base", "dn_lookup_base", Text),
    ("dn_lookup_attribute", "dn_lookup_attribute", Text),
    ("dn_lookup_bind", "dn_lookup_bind", Text),
    ("other_bind", "other_bind", Text),
    ("group_lookup_base", "group_lookup_base", Text),
    ("connection_pool_size", "pool_size", Number),
];
const LDAP_ACCOUNT: &[Rule] = &[
    ("user_dn", "bind_dn", Text),
    ("password", "bind_password", Text),
];
const HTTP: &[Rule] = &[
    ("user_path", "user_path", Text),
    ("vhost_path", "vhost_path", Text),
    ("resource_path", "resource_path", Text),
    ("topic_path", "topic_path", Text),
    ("http_method", "http_method", Text),
    ("ssl_options.cacertfile", "ca", Text),
];

const NO_GROUPS: &str = "LDAP users have no tags or permissions until you map their groups to scopes in auth.ldap.groups.";
const ONE_ACCOUNT: &str = "Warren has one LDAP service account. The account of auth_ldap.dn_lookup_bind also searches for groups.";
const ISSUER_CHECK: &str = "Unlike RabbitMQ, Warren checks a token's issuer (iss) against auth.oauth2.issuer. It accepts both the v1.0 and the v2.0 issuer of an Entra ID tenant. Add other issuers or tenants to auth.oauth2.accepted_issuers.";
const AUDIENCE: &str = "Like RabbitMQ 3.13 and 4.0, the UI's login names the resource server as its audience, which Auth0 requires. Those releases also send it as resource. To send other parameters, set auth.sso.authorization_endpoint_params.";
const TOKEN_CHECKS: &str = "Warren refuses a token that names no user or is not valid yet (nbf), and one without an expiry time (exp) unless auth.oauth2.require_exp is false. Check a token with `warrenctl auth explain --token-stdin`.";

impl Conversion {
    pub(crate) fn convert_auth(&mut self) -> Result<(), Error> {
        let used = self.convert_backends();
        for (name, prefix) in [
            ("oauth2", "auth_oauth2"),
            ("ldap", "auth_ldap"),
            ("http", "auth_http"),
        ] {
            if !used.contains(&name) {
                for setting in self.settings.take_under(prefix) {
                    self.skip(setting, "auth_backends does not use this backend");
                }
                continue;
            }
            let section = match name {
                "oauth2" => self.convert_oauth2()?,
                "ldap" => self.convert_ldap()?,
                _ => {
                    let mut section = self.apply(prefix, HTTP)?;
                    // The service may depend on RabbitMQ's default.
                    section.entry("http_method").or_insert("get".into());
                    section
                }
            };
            self.set(&format!("auth.{name}"), section);
        }
        if let Some(setting) = self.settings.take("auth_cache.cache_ttl") {
            self.set("auth.cache_s", (number(&setting)? + 999) / 1000);
        }
        for key in ["auth_ldap.timeout", "auth_http.request_timeout"] {
            let is_in_range =
                |s: &Setting| s.key == key && matches!(s.value.parse(), Ok(1..=60_000));
            for setting in self.settings.take_if(is_in_range) {
                let timeout = number(&setting)?;
                self.set_once(setting, "auth.timeout_ms", timeout);
            }
        }
        Ok(())
    }

    /// Converts `auth_backends`, and returns the backends that it uses.
    fn convert_backends(&mut self) -> Vec<&'static str> {
        let cached = self.settings.take_under("auth_cache.cached_backend");
        // For each position, the backends for authentication and for authorization.
        let mut entries = BTreeMap::<u64, [Option<&str>; 2]>::new();
        let mut unsupported = Vec::new();
        for setting in self.settings.take_under("auth_backends") {
            let position = setting.key.split('.').nth(1).and_then(|n| n.parse().ok());
            let is_cache = setting.value.trim_start_matches("rabbit_auth_backend_") == "cache";
            let sources = if is_cache {
                &cached[..]
            } else {
                std::slice::from_ref(&setting)
            };
            let names: Option<Vec<_>> = sources.iter().map(|s| backend_name(&s.value)).collect();
            let (Some(position), Some(names)) = (position, names.filter(|all| !all.is_empty()))
            else {
                unsupported.push(setting);
                continue;
            };
            let entry = entries.entry(position).or_default();
            for (source, name) in sources.iter().zip(names) {
                for (slot, other_role) in entry.iter_mut().zip([".authz", ".authn"]) {
                    if !setting.key.ends_with(other_role) && !source.key.ends_with(other_role) {
                        *slot = Some(name);
                    }
                }
            }
        }
        let (mut backends, mut permissions_from, mut used) = (Vec::new(), Table::new(), Vec::new());
        for [first, second] in entries.into_values() {
            let Some(name) = first.filter(|name| !backends.contains(name)) else {
                continue;
            };
            backends.push(name);
            used.extend([first, second].into_iter().flatten());
            if let Some(other) = second.filter(|other| *other != name) {
                permissions_from.insert(name.to_owned(), other.into());
            }
        }
        for setting in unsupported {
            self.skip_backend(setting, !backends.is_empty());
        }
        if used.iter().any(|name| *name != "internal") {
            self.set("auth.backends", backends);
        }
        if !permissions_from.is_empty() {
            self.set("auth.permissions_from", permissions_from);
        }
        used
    }

    /// Skips a backend that Warren lacks. That is safe only if it is one of several ways to log in.
    fn skip_backend(&mut self, setting: Setting, has_others: bool) {
        if !has_others || setting.key.ends_with(".authz") {
            self.restrictions.push(Restriction {
                setting: setting.clone(),
                consequence: "another backend would admit users in its place",
                replacement: Some("auth.backends"),
            });
        }
        self.skip(
            setting,
            "Warren has the backends internal, oauth2, ldap and http",
        );
    }

    fn convert_oauth2(&mut self) -> Result<Table, Error> {
        let mut section = self.apply("auth_oauth2", OAUTH2)?;
        let (settings, mut aliases) = (
            self.settings.take_under("auth_oauth2.scope_aliases"),
            Table::new(),
        );
        for setting in settings
            .iter()
            .filter(|setting| !setting.key.ends_with(".alias"))
        {
            let numbered = setting.key.strip_suffix(".scope").and_then(|entry| {
                settings
                    .iter()
                    .find(|other| other.key == format!("{entry}.alias"))
            });
            let name = numbered.map_or_else(
                || suffix(setting, "auth_oauth2.scope_aliases"),
                |s| s.value.clone(),
            );
            aliases.insert(
                name,
                setting.value.split_whitespace().collect::<Vec<_>>().into(),
            );
        }
        if !aliases.is_empty() {
            section.insert("scope_aliases".to_owned(), aliases.into());
        }
        if self.take_flag("management.oauth_enabled")? == Some(true) {
            let mut sso = self.apply("management", SSO)?;
            if sso.contains_key("client_secret") {
                // RabbitMQ uses this method, so the client is registered for it.
                let method = "client_secret_post".into();
                sso.insert("token_endpoint_auth_method".to_owned(), method);
            }
            // Only RabbitMQ 4.1 and later have a setting for the parameters. They stopped sending
            // `resource`, because Entra ID refuses it.
            if let Some(id) = section.get("resource_server_id")
                && let Entry::Vacant(parameters) = sso.entry("authorization_endpoint_params")
            {
                let audience = Table::from_iter([("audience".to_owned(), id.clone())]);
                parameters.insert(audience.into());
                self.notes.push(AUDIENCE);
            }
            if self.take_flag("management.oauth_disable_basic_auth")? == Some(false) {
                sso.insert("password_form".to_owned(), true.into());
            }
            self.set("auth.sso", sso);
            for (from, to) in [
                ("oauth_provider_url", "issuer"),
                ("oauth_metadata_url", "discovery_url"),
            ] {
                if let Some(setting) = self.settings.take(&format!("management.{from}")) {
                    section.entry(to).or_insert(setting.value.into());
                }
            }
        }
        if self.take_flag("management.disable_basic_auth")? == Some(true) {
            self.set("auth.disable_basic_auth", true);
        }
        self.convert_discovery(&mut section);
        if section.contains_key("issuer") {
            self.notes.push(ISSUER_CHECK);
        }
        self.notes.push(TOKEN_CHECKS);
        Ok(section)
    }

    /// Combines the issuer with the path and the parameters of the discovery request.
    fn convert_discovery(&mut self, section: &mut Table) {
        const PARAMETERS: &str = "auth_oauth2.discovery_endpoint_params";
        let Some(issuer) = section.get("issuer").and_then(Value::as_str) else {
            return;
        };
        let path = self.settings.take("auth_oauth2.discovery_endpoint_path");
        let parameters = self.settings.take_under(PARAMETERS);
        if path.is_none() && parameters.is_empty() {
            return;
        }
        let path = path.map_or(".well-known/openid-configuration".to_owned(), |s| s.value);
        let mut url = format!(
            "{}/{}",
            issuer.trim_end_matches('/'),
            path.trim_start_matches('/')
        );
        for (index, setting) in parameters.iter().enumerate() {
            let (name, value) = (
                suffix(setting, PARAMETERS),
                utf8_percent_encode(&setting.value, URL_ESCAPED),
            );
            url += &format!("{}{name}={value}", if index == 0 { '?' } else { '&' });
        }
        section.insert("discovery_url".to_owned(), url.into());
    }

    fn convert_ldap(&mut self) -> Result<Table, Error> {
        let mut section = self.apply("auth_ldap", LDAP)?;
        if !section.contains_key("dn_lookup_attribute") {
            // RabbitMQ ignores it too.
            section.remove("dn_lookup_bind");
        }
        let other_account = self.apply("auth_ldap.other_bind", LDAP_ACCOUNT)?;
        let lookup_account = self.apply("auth_ldap.dn_lookup_bind", LDAP_ACCOUNT)?;
        if lookup_account
            .get("bind_dn")
            .zip(other_account.get("bind_dn"))
            .is_some_and(|(one, other)| one != other)
        {
            self.notes.push(ONE_ACCOUNT);
        }
        section.extend(other_account.into_iter().chain(lookup_account));
        let use_ssl = self.take_flag("auth_ldap.use_ssl")? == Some(true);
        let port = self
            .settings
            .take("auth_ldap.port")
            .map_or(Ok(389), |s| s.port())?;
        let url = |host: String| {
            let host = if host.contains(':') {
                format!("[{host}]")
            } else {
                host
            };
            format!("{}://{host}:{port}", if use_ssl { "ldaps" } else { "ldap" })
        };
        let servers: Vec<_> = self
            .take_list("auth_ldap.servers")
            .into_iter()
            .map(url)
            .collect();
        section.insert("servers".to_owned(), servers.into());
        if self
            .get("auth.permissions_from")
            .is_none_or(|map| map.get("ldap").is_none())
        {
            self.notes.push(NO_GROUPS);
        }
        Ok(section)
    }

    /// Returns the section that the settings below `prefix` yield.
    fn apply(&mut self, prefix: &str, rules: &[Rule]) -> Result<Table, Error> {
        let mut section = Table::new();
        for (from, to, kind) in rules {
            let from = format!("{prefix}.{from}");
            let value: Option<Value> = match kind {
                Text => self.settings.take(&from).map(|s| s.value.into()),
                Flag => self.take_flag(&from)?.map(Value::from),
                Number => self
                    .settings
                    .take(&from)
                    .map(|s| number(&s))
                    .transpose()?
                    .map(Value::from),
                List => Some(self.take_list(&from))
                    .filter(|list| !list.is_empty())
                    .map(Value::from),
                Map => {
                    let settings = self.settings.take_under(&from).into_iter();
                    let map: Table = settings
                        .map(|s| (suffix(&s, &from), s.value.into()))
                        .collect();
                    (!map.is_empty()).then(|| map.into())
                }
            };
            section.extend(value.map(|value| ((*to).to_owned(), value)));
        }
        Ok(section)
    }

    pub(crate) fn take_flag(&mut self, key: &str) -> Result<Option<bool>, Error> {
        self.settings
            .take(key)
            .map(|setting| setting.flag())
            .transpose()
    }

    /// Returns the values of `prefix.N` in the order of their numbers.
    fn take_list(&mut self, prefix: &str) -> Vec<String> {
        let mut settings = self.settings.take_under(prefix);
        settings.sort_by_key(|setting| suffix(setting, prefix).parse::<u64>().ok());
        settings.into_iter().map(|setting| setting.value).collect()
    }
}

pub(crate) fn backend_name(value: &str) -> Option<&'static str> {
    match value.trim_start_matches("rabbit_auth_backend_") {
        "internal" => Some("internal"),
        "oauth" | "oauth2" => Some("oauth2"),
        "ldap" => Some("ldap"),
        "http" => Some("http"),
        _ => None,
    }
}

/// Returns the part of a setting's key that follows `prefix` and a dot.
fn suffix(setting: &Setting, prefix: &str) -> String {
    let rest = setting.key.get(prefix.len() + 1..);
    rest.unwrap_or_default().replace("\\.", ".")
}

fn number(setting: &Setting) -> Result<i64, Error> {
    let number = setting.value.parse::<u32>();
    number
        .map(i64::from)
        .map_err(|_| setting.invalid("a positive integer"))
}
