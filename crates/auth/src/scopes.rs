//! RabbitMQ's scopes, in which tokens and directory groups express tags and permissions.
//!
//! Cost: a check is linear in the number of scopes. The publish path checks once per cached route.

use crate::wildcard::{self, Wildcard};
use crate::{Access, level_key, within_level};
use std::collections::BTreeSet;

/// The tags and permissions of one user.
#[derive(Clone, Debug, Default)]
pub struct Scopes {
    tags: Vec<String>,
    permissions: Vec<Permission>,
}

/// `ACCESS:VHOST/NAME` or `ACCESS:VHOST/NAME/KEY`.
#[derive(Clone, Debug)]
struct Permission {
    access: Access,
    vhost: Wildcard,
    name: Wildcard,
    key: Option<Wildcard>,
    levels: Option<LevelPattern>,
    /// The value of `{vhost}`, in any letter case. Without one, it is the accessed virtual host.
    vhost_value: Option<String>,
}

/// A key pattern as it applies to the levels of MQTT topics and filters.
#[derive(Clone, Debug)]
struct LevelPattern {
    /// The decoded pattern, with the names of its variables.
    text: String,
    wildcard: Wildcard,
}

impl LevelPattern {
    fn parse(
        pattern: &str,
        variables: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, ScopeError> {
        Ok(Self {
            text: wildcard::decode(pattern)?.into_owned(),
            wildcard: Wildcard::parse(pattern, &|name| Some(within_level(&variables(name)?)))?,
        })
    }

    fn matches(&self, name: &str, vhost: &str) -> bool {
        self.wildcard
            .matches(&level_key(name, &self.text), &within_level(vhost))
    }
}

impl Permission {
    /// Returns the permission as a scope, with `vhost_value` in place of `{vhost}`.
    fn to_scope(&self, vhost_value: Option<&str>) -> String {
        let (access, vhost, name) = (self.access.name(), &self.vhost, &self.name);
        let text = match &self.key {
            Some(key) => format!("{access}:{vhost}/{name}/{key}"),
            None => format!("{access}:{vhost}/{name}"),
        };
        match vhost_value {
            Some(value) => text.replace("{vhost}", &wildcard::encode(value)),
            None => text,
        }
    }

    /// If the permission applies to `vhost`, returns the value of `{vhost}` with which it does.
    fn applies_to<'a>(&'a self, vhost: &'a str) -> Option<&'a str> {
        let value = self.vhost_value.as_deref().unwrap_or(vhost);
        if self.vhost.matches(vhost, value) {
            return Some(value);
        }
        if self.vhost_value.is_none() || !self.vhost.has_vhost() {
            return None;
        }
        let lowercase = |text: &'a str| text.chars().flat_map(char::to_lowercase);
        let starts = vhost.char_indices().map(|(start, _)| start);
        let mut parts = starts.filter_map(|start| vhost.get(start..start + value.len()));
        parts.find(|part| lowercase(part).eq(lowercase(value)) && self.vhost.matches(vhost, part))
    }
}

/// The reason why a scope grants nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScopeError {
    /// The scope is neither a permission nor a tag.
    #[error("it does not start with configure:, write:, read: or tag:")]
    Kind,
    /// The pattern has too few or too many parts.
    #[error("its pattern is not VHOST/NAME or VHOST/NAME/KEY; write the virtual host / as %2F")]
    Parts,
    /// The pattern is not valid after percent-decoding.
    #[error("its pattern is not percent-encoded UTF-8")]
    Encoding,
    /// A variable has no value.
    #[error("the variable {{{0}}} has no value")]
    UnknownVariable(String),
}

impl Scopes {
    /// Adds a scope that has no prefix. `variables` returns the values for `{name}`.
    ///
    /// # Errors
    /// See [`ScopeError`]. Nothing is added.
    pub fn add(
        &mut self,
        scope: &str,
        variables: &dyn Fn(&str) -> Option<String>,
    ) -> Result<(), ScopeError> {
        self.add_with_vhost(scope, variables, None)
    }

    /// Adds a scope in which `{vhost}` stands for `vhost`, if given. That value matches the name of
    /// a virtual host in any letter case, because it comes from a directory that ignores case.
    ///
    /// # Errors
    /// See [`ScopeError`]. Nothing is added.
    pub fn add_with_vhost(
        &mut self,
        scope: &str,
        variables: &dyn Fn(&str) -> Option<String>,
        vhost: Option<&str>,
    ) -> Result<(), ScopeError> {
        let vhost_value = vhost.map(str::to_owned);
        let (kind, pattern) = scope.split_once(':').ok_or(ScopeError::Kind)?;
        let access = match kind {
            "configure" => Access::Configure,
            "write" => Access::Write,
            "read" => Access::Read,
            "tag" => {
                if !self.tags.iter().any(|tag| tag == pattern) {
                    self.tags.push(pattern.to_owned());
                }
                return Ok(());
            }
            _ => return Err(ScopeError::Kind),
        };
        let parse = |part| Wildcard::parse(part, variables);
        let mut parts = pattern.split('/');
        let (Some(vhost), Some(name), key, None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(ScopeError::Parts);
        };
        self.permissions.push(Permission {
            access,
            vhost: parse(vhost)?,
            name: parse(name)?,
            key: key.map(parse).transpose()?,
            levels: key
                .map(|key| LevelPattern::parse(key, variables))
                .transpose()?,
            vhost_value,
        });
        Ok(())
    }

    /// Returns the tags, in the order in which they were added.
    pub fn tags(&self) -> &[String] {
        &self.tags
    }

    /// Returns whether any permission applies to the virtual host.
    pub fn allows_vhost(&self, vhost: &str) -> bool {
        self.in_vhost(vhost).next().is_some()
    }

    /// Returns whether the user has `access` to any name in the virtual host.
    pub fn allows_any(&self, vhost: &str, access: Access) -> bool {
        self.in_vhost(vhost)
            .any(|(scope, _)| scope.access == access)
    }

    /// Returns whether the user has `access` to the queue or exchange.
    pub fn allows(&self, vhost: &str, access: Access, name: &str) -> bool {
        self.on_resource(vhost, access, name).next().is_some()
    }

    /// Returns whether the user may use `key` with a topic exchange. As in RabbitMQ, a scope
    /// without a key pattern allows no key.
    pub fn allows_topic(&self, vhost: &str, access: Access, exchange: &str, key: &str) -> bool {
        self.on_resource(vhost, access, exchange)
            .any(|(scope, value)| {
                scope
                    .key
                    .as_ref()
                    .is_some_and(|pattern| pattern.matches(key, value))
            })
    }

    /// Returns whether the user may use every key with a topic exchange, or `None` if no scope for
    /// the exchange has a key pattern.
    pub fn allows_every_key(&self, vhost: &str, access: Access, exchange: &str) -> Option<bool> {
        self.on_resource(vhost, access, exchange)
            .filter_map(|(scope, _)| Some(scope.key.as_ref()?.matches_everything()))
            .max()
    }

    /// Like [`Self::allows_topic`], for the [`level_key`] of an MQTT topic or filter.
    pub fn allows_levels(&self, vhost: &str, access: Access, exchange: &str, name: &str) -> bool {
        self.on_resource(vhost, access, exchange)
            .filter_map(|(scope, value)| Some((scope.levels.as_ref()?, value)))
            .any(|(pattern, value)| pattern.matches(name, value))
    }

    /// Returns the permissions as scopes, with the values of their variables.
    pub fn permissions(&self) -> impl Iterator<Item = String> {
        self.permissions
            .iter()
            .map(|scope| scope.to_scope(scope.vhost_value.as_deref()))
    }

    /// Returns scopes that grant the same in `vhosts` when they are parsed again. A scope's text
    /// cannot ignore case, so a value of `{vhost}` is repeated in each spelling that they use.
    pub fn permissions_for(&self, vhosts: &[String]) -> Vec<String> {
        let lowercase = |text: &str| String::from_iter(text.chars().flat_map(char::to_lowercase));
        let vhosts: Vec<(&String, String)> = vhosts.iter().map(|v| (v, lowercase(v))).collect();
        let mut all: BTreeSet<String> = self.permissions().collect();
        for scope in &self.permissions {
            let Some(value) = scope.vhost_value.as_deref().map(lowercase) else {
                continue;
            };
            let candidates = vhosts.iter().filter(|(_, name)| name.contains(&*value));
            let spellings = candidates.filter_map(|(vhost, _)| scope.applies_to(vhost));
            all.extend(spellings.map(|spelling| scope.to_scope(Some(spelling))));
        }
        all.into_iter().collect()
    }

    /// Returns the permissions in the virtual host, each with its value of `{vhost}`.
    fn in_vhost<'a>(&'a self, vhost: &'a str) -> impl Iterator<Item = (&'a Permission, &'a str)> {
        self.permissions
            .iter()
            .filter_map(move |scope| Some((scope, scope.applies_to(vhost)?)))
    }

    fn on_resource<'a>(
        &'a self,
        vhost: &'a str,
        access: Access,
        name: &'a str,
    ) -> impl Iterator<Item = (&'a Permission, &'a str)> {
        self.in_vhost(vhost)
            .filter(move |(scope, value)| scope.access == access && scope.name.matches(name, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scopes(all: &str) -> Scopes {
        let mut scopes = Scopes::default();
        for scope in all.split(' ') {
            scopes.add(scope, &|_| None).unwrap();
        }
        scopes
    }

    #[test]
    fn scope_grants_one_access_in_matching_vhosts() {
        let scopes = scopes("read:%2F/q* tag:monitoring tag:monitoring");
        assert!(scopes.allows_vhost("/") && !scopes.allows_vhost("other"));
        assert!(scopes.allows("/", Access::Read, "q1"));
        assert!(!scopes.allows("/", Access::Write, "q1"));
        assert!(!scopes.allows("/", Access::Read, "x"));
        assert!(!scopes.allows("other", Access::Read, "q1"));
        assert_eq!(scopes.tags(), ["monitoring"]);
    }

    #[test]
    fn only_the_given_vhost_ignores_case() {
        for (scope, vhost, name, expected) in [
            ("read:{vhost}/*", "büro", "q", true),
            ("read:{vhost}/*", "BÜRO", "q", true),
            ("read:{vhost}/*", "büro2", "q", false),
            ("read:dev-{vhost}/{vhost}.*", "dev-büro", "büro.q", true),
            ("read:dev-{vhost}/*", "DEV-büro", "q", false),
            ("read:{vhost}/q", "büro", "Q", false),
            ("read:*/{vhost}.*", "other", "Büro.q", true),
            ("read:*/{vhost}.*", "other", "other.q", false),
        ] {
            let mut scopes = Scopes::default();
            let added = scopes.add_with_vhost(scope, &|_| None, Some("Büro"));
            assert_eq!(added, Ok(()));
            let is_allowed = scopes.allows(vhost, Access::Read, name);
            assert_eq!(is_allowed, expected, "{scope} in {vhost}");
            assert!(scopes.permissions().eq([scope.replace("{vhost}", "Büro")]));
            let mut stored = Scopes::default();
            for text in scopes.permissions_for(&[vhost.to_owned()]) {
                assert_eq!(stored.add(&text, &|_| None), Ok(()));
            }
            let is_allowed = stored.allows(vhost, Access::Read, name);
            assert_eq!(is_allowed, expected, "stored {scope} in {vhost}");
        }
    }

    #[test]
    fn topic_requires_key_pattern() {
        let scopes = scopes("write:*/plain write:*/topic/a.*");
        assert!(scopes.allows("/", Access::Write, "topic"));
        assert!(scopes.allows_topic("/", Access::Write, "topic", "a.b"));
        assert!(!scopes.allows_topic("/", Access::Write, "topic", "b.a"));
        assert!(!scopes.allows_topic("/", Access::Write, "plain", "a.b"));
    }

    #[test]
    fn separator_matches_no_dot_inside_a_level() {
        let scopes = scopes("read:*/topic/users.site.* read:*/topic/spBv1.0.*");
        let allows = |name| scopes.allows_levels("/", Access::Read, "topic", name);
        assert!(allows("users/site/a.b") && allows("spBv1.0/plant"));
        assert!(!allows("users/site.north/a"));
    }

    #[test]
    fn value_of_a_variable_is_within_one_level() {
        for scope in ["read:*/topic/u.{sub}.x.*", "read:*/topic/u.{vhost}.x.*"] {
            let allows = |value: &str, topic| {
                let mut scopes = Scopes::default();
                let variables = |name: &str| (name == "sub").then(|| value.to_owned());
                scopes.add(scope, &variables).unwrap();
                scopes.allows_levels(value, Access::Read, "topic", topic)
            };
            assert!(
                allows("a.b", "u/a.b/x/t") && !allows("a.b", "u/a/b/x/t"),
                "{scope}"
            );
            assert!(allows("a", "u/a/x/t") && !allows("a", "u/a.x/t"), "{scope}");
        }
    }

    #[test]
    fn invalid_scope_grants_nothing() {
        for (scope, expected) in [
            ("openid", ScopeError::Kind),
            ("admin:*/*", ScopeError::Kind),
            ("read:*", ScopeError::Parts),
            ("read:*/*/*/*", ScopeError::Parts),
            ("read:*/%FF", ScopeError::Encoding),
            ("read:*/{team}*", ScopeError::UnknownVariable("team".into())),
        ] {
            let mut scopes = Scopes::default();
            assert_eq!(scopes.add(scope, &|_| None), Err(expected));
            assert!(!scopes.allows_vhost("/"));
        }
    }
}
