//! The layout of a directory: how a user is found and authenticated, and who runs each search.

use super::connection::{Connection, LdapError};
use super::dn::{self, Dn};
use super::filter::Filter;
use super::groups::GroupRules;
use crate::NAME_BYTES_MAX;
use crate::config::{InvalidKey, LdapBind, LdapSection};
use std::sync::Arc;
use warren_auth::{Grants, Identity};

const USERNAME: &str = "${username}";
const NO_SEARCHER: &str = "requires bind_dn, or other_bind = \"anon\"";
/// The result codes with which a server refuses a user's bind, as opposed to failing:
/// constraintViolation, noSuchObject, invalidDNSyntax, inappropriateAuthentication,
/// invalidCredentials, insufficientAccessRights and unwillingToPerform.
const BIND_REFUSED: [u32; 7] = [19, 32, 34, 48, 49, 50, 53];

/// The reason why a login did not succeed at one server.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoginFailure {
    /// The directory has decided. The connection can be reused.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Server(#[from] LdapError),
}

#[derive(Debug)]
pub(super) struct Directory {
    section: LdapSection,
    /// Who searches for the user's entry.
    user_searcher: Searcher,
    /// Who searches for groups.
    group_searcher: Searcher,
    groups: GroupRules,
}

/// The identity with which a search runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Searcher {
    User,
    ServiceAccount,
    Anonymous,
}

/// A user's entry, and the user's name as the directory spells it.
pub(super) struct User {
    pub(super) dn: String,
    pub(super) name: String,
    /// Whether a search for that name leads to the entry.
    is_found_by_name: bool,
}

impl Directory {
    pub(super) fn new(section: &LdapSection) -> Result<Self, InvalidKey> {
        let password = section
            .bind_password
            .as_ref()
            .filter(|password| !password.0.is_empty());
        if section.bind_dn.is_some() != password.is_some() {
            return Err(InvalidKey::new(
                "bind_dn",
                "set both bind_dn and bind_password, or neither",
            ));
        }
        if section.dn_lookup_attribute.is_some() && section.dn_lookup_base.is_none() {
            return Err(InvalidKey::new(
                "dn_lookup_attribute",
                "requires dn_lookup_base",
            ));
        }
        if section.dn_lookup_bind.is_some() && section.dn_lookup_attribute.is_none() {
            return Err(InvalidKey::new(
                "dn_lookup_bind",
                "requires dn_lookup_attribute",
            ));
        }
        for (key, pattern) in [
            ("user_dn_pattern", Some(&section.user_dn_pattern)),
            ("user_bind_pattern", section.user_bind_pattern.as_ref()),
        ] {
            if pattern.is_some_and(|text| !text.contains(USERNAME) && !text.contains("${ad_user}"))
            {
                return Err(InvalidKey::new(
                    key,
                    "must contain ${username} or ${ad_user}",
                ));
            }
        }
        let searcher = |bind| match bind {
            Some(LdapBind::Anon) => Searcher::Anonymous,
            None if section.bind_dn.is_some() => Searcher::ServiceAccount,
            Some(LdapBind::AsUser) | None => Searcher::User,
        };
        let directory = Self {
            user_searcher: searcher(section.dn_lookup_bind),
            group_searcher: searcher(section.other_bind),
            groups: GroupRules::new(section)?,
            section: section.clone(),
        };
        if section.certificate_logins && directory.without_password(Searcher::User).is_none() {
            return Err(InvalidKey::new("certificate_logins", NO_SEARCHER));
        }
        Ok(directory)
    }

    /// Authenticates a user, or looks one up if there is no password. Every path begins with a
    /// bind, so nothing depends on the connection's previous user.
    pub(super) async fn log_in(
        &self,
        connection: &mut Connection,
        name: &str,
        password: Option<&[u8]>,
    ) -> Result<Identity, LoginFailure> {
        let user = match password {
            Some(password) => self.authenticate(connection, name, password).await?,
            None => self.look_up(connection, name).await?,
        };
        if !(1..=NAME_BYTES_MAX).contains(&user.name.len()) {
            let reason = format!(
                "the name of '{}' is not 1 to {NAME_BYTES_MAX} bytes long",
                user.dn
            );
            return Err(LoginFailure::Refused(reason));
        }
        let groups = self.groups.find(connection, &user).await?;
        let mut notes = vec![format!("the user's entry is '{}'", user.dn)];
        let scopes = self.groups.scopes(&user.name, &groups, &mut notes);
        Ok(Identity {
            name: user.name,
            tags: scopes.tags().to_vec(),
            grants: Grants::Scopes(Arc::new(scopes)),
            can_be_looked_up: user.is_found_by_name
                && (password.is_none() || !self.searches_as_user()),
            expires_at_ms: None,
            notes,
        })
    }

    /// Checks the password, and leaves the connection bound for the search for groups.
    async fn authenticate(
        &self,
        connection: &mut Connection,
        name: &str,
        password: &[u8],
    ) -> Result<User, LoginFailure> {
        if self.section.dn_lookup_attribute.is_none() {
            bind_user(connection, &self.bind_name(name), password).await?;
            self.switch_to(self.group_searcher, connection).await?;
            return match self.find_user(connection, name).await {
                // The bind name need not be a DN, and users may be unable to read their entry.
                Err(LoginFailure::Refused(_)) => Ok(User {
                    dn: fill_name(&self.section.user_dn_pattern, name),
                    name: name.trim().to_lowercase(),
                    is_found_by_name: false,
                }),
                found => found,
            };
        }
        if self.user_searcher == Searcher::User {
            bind_user(connection, &self.bind_name(name), password).await?;
        }
        self.switch_to(self.user_searcher, connection).await?;
        let user = self.find_user(connection, name).await?;
        // Only this proves that the password belongs to the entry that was found.
        bind_user(connection, &user.dn, password).await?;
        self.switch_to(self.group_searcher, connection).await?;
        Ok(user)
    }

    /// Finds a user without a password, and leaves the connection bound for the search for groups.
    async fn look_up(&self, connection: &mut Connection, name: &str) -> Result<User, LoginFailure> {
        let searchers = [self.user_searcher, self.group_searcher];
        let [Some(for_user), Some(for_groups)] = searchers.map(|s| self.without_password(s)) else {
            let reason = format!("a lookup without a password {NO_SEARCHER}");
            return Err(LoginFailure::Refused(reason));
        };
        self.switch_to(for_user, connection).await?;
        let user = self.find_user(connection, name).await?;
        if for_groups != for_user {
            self.switch_to(for_groups, connection).await?;
        }
        Ok(user)
    }

    /// Returns whether a login searches with the user's own bind, which may see more than a lookup.
    fn searches_as_user(&self) -> bool {
        self.group_searcher == Searcher::User
            || (self.section.dn_lookup_attribute.is_some() && self.user_searcher == Searcher::User)
    }

    /// Returns who searches in place of `searcher` if the user has given no password.
    fn without_password(&self, searcher: Searcher) -> Option<Searcher> {
        let candidates = [searcher, self.group_searcher, self.user_searcher];
        candidates
            .into_iter()
            .find(|other| *other != Searcher::User)
    }

    /// Binds as the service account or anonymously. The user's own bind is left in place.
    async fn switch_to(
        &self,
        searcher: Searcher,
        connection: &mut Connection,
    ) -> Result<(), LdapError> {
        let account = self
            .section
            .bind_dn
            .as_ref()
            .zip(self.section.bind_password.as_ref());
        match (searcher, account) {
            (Searcher::User, _) => {}
            (Searcher::ServiceAccount, Some((dn, password))) => {
                let outcome = connection.bind(dn, password.0.as_bytes()).await?;
                if outcome.code != 0 {
                    return Err(LdapError::Failed("the bind as auth.ldap.bind_dn", outcome));
                }
            }
            // A refused bind leaves the connection anonymous too (RFC 4511, section 4.2.1).
            (Searcher::Anonymous | Searcher::ServiceAccount, _) => {
                connection.bind("", b"").await?;
            }
        }
        Ok(())
    }

    fn bind_name(&self, name: &str) -> String {
        let pattern = self.section.user_bind_pattern.as_ref();
        fill_name(pattern.unwrap_or(&self.section.user_dn_pattern), name)
    }

    /// Finds a user's entry. The name is taken from the entry, because directories ignore case and
    /// spacing, and another spelling must not escape the limits on a name.
    async fn find_user(
        &self,
        connection: &mut Connection,
        name: &str,
    ) -> Result<User, LoginFailure> {
        let pattern = &self.section.user_dn_pattern;
        let (Some(attribute), Some(base)) = (
            &self.section.dn_lookup_attribute,
            &self.section.dn_lookup_base,
        ) else {
            let dn = fill_name(pattern, name);
            // The entry with the empty DN describes the server.
            let entry = connection.read(&dn).await?;
            let entry = entry.filter(|entry| !entry.dn.is_empty());
            let entry =
                entry.ok_or_else(|| LoginFailure::Refused(format!("there is no entry '{dn}'")))?;
            let parsed = Dn::parse(pattern).zip(Dn::parse(&entry.dn));
            let spelled = parsed
                .as_ref()
                .and_then(|(pattern, dn)| pattern.capture(USERNAME, dn)?);
            let name = spelled.map_or_else(|| name.trim().to_lowercase(), str::to_owned);
            return Ok(User {
                dn: entry.dn,
                name,
                is_found_by_name: true,
            });
        };
        let wanted = dn::fill(pattern, name, false);
        let filter = Filter::equal(attribute, &wanted);
        let found = connection.search_subtree(base, &filter, Some(attribute));
        let found = found.await?;
        let ([entry], true) = (&found.entries[..], found.is_complete) else {
            let more = if found.is_complete { "" } else { "more than " };
            return Err(LoginFailure::Refused(format!(
                "{more}{} entries under '{base}' have {attribute} '{wanted}'",
                found.entries.len()
            )));
        };
        let lowercase = wanted.trim().to_lowercase();
        let value = entry
            .values
            .iter()
            .find(|value| value.to_lowercase() == lowercase);
        let value = value.or(entry.values.first()).unwrap_or(&lowercase);
        let name = dn::capture(pattern, USERNAME, value).unwrap_or(value);
        Ok(User {
            dn: entry.dn.clone(),
            name: name.to_owned(),
            is_found_by_name: dn::fill(pattern, name, false).to_lowercase() == value.to_lowercase(),
        })
    }
}

/// Fills a pattern that is either a DN or another bind name, such as `${username}@example.org`.
fn fill_name(pattern: &str, name: &str) -> String {
    dn::fill(pattern, name, pattern.contains('='))
}

async fn bind_user(
    connection: &mut Connection,
    name: &str,
    password: &[u8],
) -> Result<(), LoginFailure> {
    // A server may take a bind without a name for an anonymous one, and ignore the password.
    if name.trim().is_empty() {
        let reason = "the name for the bind is empty";
        return Err(LoginFailure::Refused(reason.to_owned()));
    }
    let outcome = connection.bind(name, password).await?;
    match outcome.code {
        0 => Ok(()),
        code if BIND_REFUSED.contains(&code) => Err(LoginFailure::Refused(format!(
            "the directory refused the name or password of '{name}' ({outcome})"
        ))),
        _ => Err(LdapError::Failed("the user's bind", outcome).into()),
    }
}
