//! The layout of a directory: how a user is found and authenticated, which groups the user is in,
//! and which scopes those groups have.

use super::connection::{Connection, LdapError, Search};
use super::dn::{self, Dn};
use crate::NAME_BYTES_MAX;
use crate::config::{InvalidKey, LdapSection};
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_auth::{Grants, Identity, Scopes};

const USERNAME: &str = "${username}";
const VHOST: &str = "${vhost}";
/// The entry in `groups` that applies to all users.
const EVERYONE: &str = "*";
const GROUPS_MAX: usize = 4096;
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
    /// The scopes of each group. `None` stands for all users.
    groups: Vec<(Option<Dn>, Vec<String>)>,
}

/// A user's entry, and the user's name as the directory spells it.
struct User {
    dn: String,
    name: String,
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
        if section.certificate_logins && section.bind_dn.is_none() {
            return Err(InvalidKey::new("certificate_logins", "requires bind_dn"));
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
        let groups = section
            .groups
            .iter()
            .map(|(group, scopes)| parse_group(group, scopes));
        let groups = groups.collect::<Result<_, _>>();
        let directory = Self {
            groups: groups.map_err(|problem| InvalidKey::new("groups", problem))?,
            section: section.clone(),
        };
        if directory.needs_groups() && directory.group_base().is_none() {
            return Err(InvalidKey::new("groups", "requires group_lookup_base"));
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
        let section = &self.section;
        let has_service_account = self.bind_service_account(connection).await?;
        let user = match (password, &section.dn_lookup_attribute) {
            (None, _) if !has_service_account => {
                let reason = "a lookup without a password requires auth.ldap.bind_dn";
                return Err(LoginFailure::Refused(reason.to_owned()));
            }
            (None, _) => self.find_user(connection, name).await?,
            (Some(password), Some(_)) => {
                if !has_service_account {
                    bind_user(connection, &self.bind_name(name), password).await?;
                }
                let user = self.find_user(connection, name).await?;
                // Only this proves that the password belongs to the entry that was found.
                bind_user(connection, &user.dn, password).await?;
                self.bind_service_account(connection).await?;
                user
            }
            (Some(password), None) => {
                bind_user(connection, &self.bind_name(name), password).await?;
                self.bind_service_account(connection).await?;
                match self.find_user(connection, name).await {
                    // The bind name need not be a DN, and users may be unable to read their entry.
                    Err(LoginFailure::Refused(_)) => User {
                        dn: fill_name(&section.user_dn_pattern, name),
                        name: name.trim().to_lowercase(),
                    },
                    found => found?,
                }
            }
        };
        if !(1..=NAME_BYTES_MAX).contains(&user.name.len()) {
            let reason = format!(
                "the name of '{}' is not 1 to {NAME_BYTES_MAX} bytes long",
                user.dn
            );
            return Err(LoginFailure::Refused(reason));
        }
        let groups = self.find_groups(connection, &user).await?;
        Ok(self.identity(user, &groups))
    }

    /// Returns false if there is no service account.
    async fn bind_service_account(&self, connection: &mut Connection) -> Result<bool, LdapError> {
        let (Some(dn), Some(password)) = (&self.section.bind_dn, &self.section.bind_password)
        else {
            return Ok(false);
        };
        let outcome = connection.bind(dn, password.0.as_bytes()).await?;
        if outcome.code != 0 {
            return Err(LdapError::Failed("the bind as auth.ldap.bind_dn", outcome));
        }
        Ok(true)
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
            let entry = connection.search(&dn, Search::Base, None).await?.pop();
            let entry =
                entry.ok_or_else(|| LoginFailure::Refused(format!("there is no entry '{dn}'")))?;
            let parsed = Dn::parse(pattern).zip(Dn::parse(&entry.dn));
            let spelled = parsed
                .as_ref()
                .and_then(|(pattern, dn)| pattern.capture(USERNAME, dn)?);
            let name = spelled.map_or_else(|| name.trim().to_lowercase(), str::to_owned);
            return Ok(User { dn: entry.dn, name });
        };
        let wanted = dn::fill(pattern, name, false);
        let search = Search::Subtree(attribute, std::slice::from_ref(&wanted));
        let entries = connection.search(base, search, Some(attribute)).await?;
        let [entry] = &entries[..] else {
            return Err(LoginFailure::Refused(format!(
                "{} entries under '{base}' have {attribute} '{wanted}'",
                entries.len()
            )));
        };
        let lowercase = wanted.trim().to_lowercase();
        let value = entry
            .values
            .iter()
            .find(|value| value.to_lowercase() == lowercase);
        let value = value.or(entry.values.first()).unwrap_or(&lowercase);
        Ok(User {
            dn: entry.dn.clone(),
            name: dn::capture(pattern, USERNAME, value)
                .unwrap_or(value)
                .to_owned(),
        })
    }

    /// Returns the DNs of the user's groups, with one search for each level of nesting.
    async fn find_groups(
        &self,
        connection: &mut Connection,
        user: &User,
    ) -> Result<BTreeSet<String>, LoginFailure> {
        let (mut groups, attribute) = (BTreeSet::new(), &self.section.group_member_attribute);
        let Some(base) = self.group_base().filter(|_| self.needs_groups()) else {
            return Ok(groups);
        };
        // POSIX groups list names instead of DNs.
        let is_posix = attribute.eq_ignore_ascii_case("memberUid");
        let mut members = vec![if is_posix { &user.name } else { &user.dn }.clone()];
        for _ in 0..=self.section.nested_group_depth {
            let found = connection
                .search(base, Search::Subtree(attribute, &members), None)
                .await?;
            members = found.into_iter().map(|entry| entry.dn).collect();
            members.retain(|group| groups.insert(group.clone()));
            if groups.len() > GROUPS_MAX {
                let reason = format!("'{}' is in more than {GROUPS_MAX} groups", user.dn);
                return Err(LoginFailure::Refused(reason));
            }
            if members.is_empty() {
                break;
            }
        }
        Ok(groups)
    }

    fn identity(&self, user: User, groups: &BTreeSet<String>) -> Identity {
        let mut scopes = Scopes::default();
        let mut grant = |granted: &[String], vhost: Option<&str>| {
            let variables = |name: &str| match name {
                "username" => Some(user.name.clone()),
                "vhost" => vhost.map(str::to_owned),
                _ => None,
            };
            for scope in granted {
                // The scopes were validated at startup.
                let _ = scopes.add(scope, &variables);
            }
        };
        for (_, granted) in self.groups.iter().filter(|(group, _)| group.is_none()) {
            grant(granted, None);
        }
        let mut notes = vec![format!("the user's entry is '{}'", user.dn)];
        for group in groups {
            let (dn, mut suffix) = (Dn::parse(group), ", which is not in auth.ldap.groups");
            for (pattern, granted) in &self.groups {
                let both = pattern.as_ref().zip(dn.as_ref());
                if let Some(vhost) = both.and_then(|(pattern, dn)| pattern.capture(VHOST, dn)) {
                    grant(granted, vhost);
                    suffix = "";
                }
            }
            notes.push(format!("member of '{group}'{suffix}"));
        }
        Identity {
            name: user.name,
            tags: scopes.tags().to_vec(),
            grants: Grants::Scopes(Arc::new(scopes)),
            expires_at_ms: None,
            notes,
        }
    }

    fn needs_groups(&self) -> bool {
        self.groups.iter().any(|(group, _)| group.is_some())
    }

    fn group_base(&self) -> Option<&String> {
        (self.section.group_lookup_base.as_ref()).or(self.section.dn_lookup_base.as_ref())
    }
}

fn parse_group(group: &str, scopes: &[String]) -> Result<(Option<Dn>, Vec<String>), String> {
    // Scopes write variables without the dollar sign, but both forms are accepted here.
    let scopes: Vec<_> = scopes
        .iter()
        .map(|scope| scope.replace("${", "{"))
        .collect();
    for scope in &scopes {
        let added = Scopes::default().add(scope, &|name| (name == "username").then(String::new));
        added.map_err(|error| format!("invalid scope '{scope}': {error}"))?;
    }
    let dn = (group != EVERYONE).then(|| Dn::parse(group).ok_or(format!("'{group}' is not a DN")));
    Ok((dn.transpose()?, scopes))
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
    let outcome = connection.bind(name, password).await?;
    match outcome.code {
        0 => Ok(()),
        code if BIND_REFUSED.contains(&code) => Err(LoginFailure::Refused(format!(
            "the directory refused the name or password of '{name}' ({outcome})"
        ))),
        _ => Err(LdapError::Failed("the user's bind", outcome).into()),
    }
}
