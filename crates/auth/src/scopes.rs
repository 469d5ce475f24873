//! RabbitMQ's scopes, in which tokens and directory groups express tags and permissions.
//!
//! Cost: a check is linear in the number of scopes. The publish path checks once per cached route.

use crate::Access;
use crate::wildcard::Wildcard;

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
        self.in_vhost(vhost).any(|scope| scope.access == access)
    }

    /// Returns whether the user has `access` to the queue or exchange.
    pub fn allows(&self, vhost: &str, access: Access, name: &str) -> bool {
        self.on_resource(vhost, access, name).next().is_some()
    }

    /// Returns whether the user may use `key` with a topic exchange. As in RabbitMQ, a scope
    /// without a key pattern allows no key.
    pub fn allows_topic(&self, vhost: &str, access: Access, exchange: &str, key: &str) -> bool {
        let scopes = self.on_resource(vhost, access, exchange);
        (scopes.filter_map(|scope| scope.key.as_ref())).any(|pattern| pattern.matches(key, vhost))
    }

    /// Returns the permissions as scopes, with the values of their variables.
    pub fn permissions(&self) -> impl Iterator<Item = String> {
        self.permissions.iter().map(|scope| {
            let (access, vhost, name) = (scope.access.name(), &scope.vhost, &scope.name);
            match &scope.key {
                Some(key) => format!("{access}:{vhost}/{name}/{key}"),
                None => format!("{access}:{vhost}/{name}"),
            }
        })
    }

    fn in_vhost(&self, vhost: &str) -> impl Iterator<Item = &Permission> {
        let applies = move |scope: &&Permission| scope.vhost.matches(vhost, vhost);
        self.permissions.iter().filter(applies)
    }

    fn on_resource(
        &self,
        vhost: &str,
        access: Access,
        name: &str,
    ) -> impl Iterator<Item = &Permission> {
        self.in_vhost(vhost)
            .filter(move |scope| scope.access == access && scope.name.matches(name, vhost))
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
    fn topic_requires_key_pattern() {
        let scopes = scopes("write:*/plain write:*/topic/a.*");
        assert!(scopes.allows("/", Access::Write, "topic"));
        assert!(scopes.allows_topic("/", Access::Write, "topic", "a.b"));
        assert!(!scopes.allows_topic("/", Access::Write, "topic", "b.a"));
        assert!(!scopes.allows_topic("/", Access::Write, "plain", "a.b"));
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
