//! Checks the claims of a token whose signature is valid, and derives the user's name, tags and
//! permissions from them as RabbitMQ does.

use super::issuer;
use super::token::Claims;
use crate::config::Oauth2Section;
use crate::{NAME_BYTES_MAX, excerpt};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use warren_auth::{Grants, Identity, Scopes};

/// Maximum number of scopes in a token.
const SCOPES_MAX: usize = 2048;
/// The claims that are always searched for scopes. Keycloak uses the second.
const SCOPE_CLAIMS: [&str; 2] = ["scope", "authorization.permissions.scopes"];
/// The claims that name the user if no preferred claim does.
const NAME_CLAIMS: [&str; 2] = ["sub", "client_id"];

/// Why a token's claims are refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClaimError {
    #[error("the token's issuer (iss) is '{found}', not '{}'; if you trust it, add it to auth.oauth2.accepted_issuers", accepted.join("' or '"))]
    Issuer {
        found: String,
        accepted: Vec<String>,
    },
    #[error("the token's audience (aud) is '{found}', which does not include '{required}'")]
    Audience { found: String, required: String },
    #[error("the token's claim '{0}' is not a number")]
    NotANumber(&'static str),
    #[error("the token is not valid for another {seconds:.0} s (nbf)")]
    NotYetValid { seconds: f64 },
    #[error("the token has no expiry time (exp)")]
    NoExpiry,
    #[error("the token expired {seconds:.0} s ago")]
    Expired { seconds: f64 },
    /// Lists the claims that were searched.
    #[error("the token has no user name in {}", .0.join(" or "))]
    NoUserName(Vec<String>),
    #[error("the token has more than {SCOPES_MAX} scopes")]
    TooManyScopes,
}

#[derive(Debug)]
pub(super) struct ClaimRules {
    pub(super) section: Oauth2Section,
    prefix: String,
    clock_skew: Duration,
}

impl ClaimRules {
    pub(super) fn new(section: Oauth2Section, clock_skew: Duration) -> Self {
        let default_prefix = format!("{}.", section.resource_server_id);
        Self {
            prefix: section.scope_prefix.clone().unwrap_or(default_prefix),
            section,
            clock_skew,
        }
    }

    /// Returns the identity that the claims grant. `now` is the time since the Unix epoch.
    pub(super) fn identity(
        &self,
        claims: &Claims,
        discovered_issuers: &[String],
        now: Duration,
    ) -> Result<Identity, ClaimError> {
        let mut notes = Vec::new();
        notes.extend(self.check_issuer(claims, discovered_issuers)?);
        notes.extend(self.check_audience(claims)?);
        let expires_at_ms = self.check_lifetime(claims, now)?;
        let (claim, name) = self.user_name(claims)?;
        notes.push(format!("the claim '{claim}' names the user"));
        let scopes = self.scopes(claims, &mut notes)?;
        Ok(Identity {
            name: name.to_owned(),
            tags: scopes.tags().to_vec(),
            grants: Grants::Scopes(Arc::new(scopes)),
            can_be_looked_up: false,
            expires_at_ms,
            notes,
        })
    }

    fn check_issuer(
        &self,
        claims: &Claims,
        discovered: &[String],
    ) -> Result<Option<String>, ClaimError> {
        let accepted = self
            .section
            .issuer
            .iter()
            .chain(&self.section.accepted_issuers)
            .chain(discovered);
        let accepted: BTreeSet<_> = accepted
            .map(|issuer| issuer.trim_end_matches('/'))
            .collect();
        if accepted.is_empty() {
            return Ok(None);
        }
        let issuer = claims
            .get("iss")
            .and_then(Value::as_str)
            .unwrap_or_default();
        if accepted.iter().any(|known| issuer::is_same(known, issuer)) {
            return Ok(Some(format!("the issuer '{issuer}' is accepted")));
        }
        Err(ClaimError::Issuer {
            found: excerpt(issuer),
            accepted: accepted.into_iter().map(str::to_owned).collect(),
        })
    }

    fn check_audience(&self, claims: &Claims) -> Result<Option<String>, ClaimError> {
        if !self.section.verify_aud {
            return Ok(None);
        }
        let (id, audience) = (&self.section.resource_server_id, claims.get("aud"));
        let audience = audience.map(words).unwrap_or_default();
        if audience.contains(&id.as_str()) {
            return Ok(Some(format!("the audience includes '{id}'")));
        }
        Err(ClaimError::Audience {
            found: excerpt(&audience.join(" ")),
            required: id.clone(),
        })
    }

    /// Returns when the token expires, in milliseconds since the Unix epoch.
    fn check_lifetime(&self, claims: &Claims, now: Duration) -> Result<Option<u64>, ClaimError> {
        let time = |name| {
            let seconds = |value: &Value| value.as_f64().ok_or(ClaimError::NotANumber(name));
            claims.get(name).map(seconds).transpose()
        };
        let now = now.as_secs_f64();
        if let Some(start) =
            time("nbf")?.filter(|start| *start > now + self.clock_skew.as_secs_f64())
        {
            return Err(ClaimError::NotYetValid {
                seconds: start - now,
            });
        }
        match time("exp")? {
            None if self.section.require_exp => Err(ClaimError::NoExpiry),
            Some(end) if end <= now => Err(ClaimError::Expired { seconds: now - end }),
            end => Ok(end.map(|end| (end * 1000.0) as u64)),
        }
    }

    fn user_name<'a>(&'a self, claims: &'a Claims) -> Result<(&'a str, &'a str), ClaimError> {
        let preferred = self
            .section
            .preferred_username_claims
            .iter()
            .map(String::as_str);
        let candidates: Vec<_> = preferred.chain(NAME_CLAIMS).collect();
        let found = candidates.iter().find_map(|claim| {
            let name = claims.get(*claim)?.as_str()?;
            (1..=NAME_BYTES_MAX)
                .contains(&name.len())
                .then_some((*claim, name))
        });
        found.ok_or_else(|| {
            ClaimError::NoUserName(candidates.into_iter().map(str::to_owned).collect())
        })
    }

    fn scopes(&self, claims: &Claims, notes: &mut Vec<String>) -> Result<Scopes, ClaimError> {
        let found = self.find_scopes(claims);
        if found.len() > SCOPES_MAX {
            return Err(ClaimError::TooManyScopes);
        }
        if found.is_empty() {
            let note = "the token has no scopes; auth.oauth2.additional_scopes_key names further claims to search";
            notes.push(note.to_owned());
        }
        let variables = |name: &str| {
            let value = claims.get(name).filter(|_| name != "vhost")?.as_str()?;
            (value.len() <= NAME_BYTES_MAX).then(|| value.to_owned())
        };
        let (mut scopes, prefix) = (Scopes::default(), &self.prefix);
        let mut seen = BTreeSet::new();
        for name in &found {
            let aliased = self.section.scope_aliases.get(name);
            if let Some(aliased) = aliased {
                notes.push(format!("'{name}' is an alias of {}", aliased.join(" ")));
            }
            // An alias adds scopes to its name, which may be a scope too.
            let all = std::iter::once(name).chain(aliased.into_iter().flatten());
            for scope in all.filter(|scope| seen.insert(*scope)) {
                let problem = match scope
                    .strip_prefix(prefix)
                    .map(|s| scopes.add(s, &variables))
                {
                    Some(Ok(())) => continue,
                    Some(Err(_)) | None if aliased.is_some() && scope == name => continue,
                    Some(Err(error)) => error.to_string(),
                    None => format!("it does not start with '{prefix}'"),
                };
                notes.push(format!("ignored the scope '{}': {problem}", excerpt(scope)));
            }
        }
        Ok(scopes)
    }

    fn find_scopes(&self, claims: &Claims) -> Vec<String> {
        let additional = self.section.additional_scopes_key.split_whitespace();
        let paths = SCOPE_CLAIMS.into_iter().chain(additional);
        let mut found = Vec::new();
        for value in paths.flat_map(|path| follow(claims, path)) {
            // An object has the scopes of each resource server, without their prefix.
            let (prefix, value) = match value.get(&self.section.resource_server_id) {
                Some(own) => (self.prefix.as_str(), own),
                None => ("", value),
            };
            found.extend(words(value).iter().map(|scope| format!("{prefix}{scope}")));
        }
        found
    }
}

/// Returns the values at a path of names that are separated by dots. Lists of objects on the way
/// are searched. A name may itself contain dots, as Auth0's claims do.
fn follow<'a>(object: &'a Claims, path: &str) -> Vec<&'a Value> {
    if let Some(value) = object.get(path) {
        return vec![value];
    }
    let step = path.split_once('.');
    let Some((value, rest)) = step.and_then(|(name, rest)| Some((object.get(name)?, rest))) else {
        return Vec::new();
    };
    let items = value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice);
    let objects = items.iter().filter_map(Value::as_object);
    objects.flat_map(|object| follow(object, rest)).collect()
}

/// Returns the items of a list of strings, or the words of a string.
fn words(value: &Value) -> Vec<&str> {
    match value.as_array() {
        Some(items) => items.iter().filter_map(Value::as_str).collect(),
        None => value
            .as_str()
            .unwrap_or_default()
            .split_whitespace()
            .collect(),
    }
}
