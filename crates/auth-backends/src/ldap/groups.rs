//! Finds the groups of a user, and the scopes that they grant.
//!
//! A server returns a limited number of entries for one search: 500 in OpenLDAP, whether or not the
//! results are paged. A search that reaches the limit is therefore split by the names that it found.

use super::connection::{Connection, LdapError};
use super::directory::{LoginFailure, User};
use super::dn::Dn;
use super::filter::Filter;
use crate::config::{InvalidKey, LdapSection};
use std::collections::BTreeSet;
use warren_auth::{ScopeError, Scopes};

const VHOST: &str = "${vhost}";
/// The entry in `groups` that applies to all users.
const EVERYONE: &str = "*";
/// Maximum number of groups that are read for one user.
const GROUPS_MAX: usize = 4096;
/// Maximum number of members in one filter, which keeps a request below a server's size limit.
const MEMBERS_PER_SEARCH: usize = 256;
/// Maximum number of groups that are named in the notes, which are cached with the login.
const NOTED_GROUPS_MAX: usize = 50;

/// The attribute and the value by which a DN begins.
type Rdn = (String, String);

#[derive(Debug)]
pub(super) struct GroupRules {
    /// The scopes of each group. `None` stands for all users.
    scopes: Vec<(Option<Dn>, Vec<String>)>,
    /// Where to search, unless no scope depends on a group.
    base: Option<String>,
    member_attribute: String,
    depth: u8,
}

/// A part of the groups that a search matches, selected by their names.
enum Partition {
    Only(Vec<Rdn>),
    Except(BTreeSet<Rdn>),
}

impl GroupRules {
    pub(super) fn new(section: &LdapSection) -> Result<Self, InvalidKey> {
        let groups = section.groups.iter();
        let scopes: Vec<_> = groups
            .map(|(group, scopes)| parse_group(group, scopes))
            .collect::<Result<_, _>>()
            .map_err(|problem| InvalidKey::new("groups", problem))?;
        let needs_groups = scopes.iter().any(|(group, _)| group.is_some());
        let base = section
            .group_lookup_base
            .as_ref()
            .or(section.dn_lookup_base.as_ref());
        if needs_groups && base.is_none() {
            return Err(InvalidKey::new("groups", "requires group_lookup_base"));
        }
        Ok(Self {
            scopes,
            base: base.filter(|_| needs_groups).cloned(),
            member_attribute: section.group_member_attribute.clone(),
            depth: section.nested_group_depth,
        })
    }

    /// Returns the DNs of the user's groups, level by level of nesting.
    pub(super) async fn find(
        &self,
        connection: &mut Connection,
        user: &User,
    ) -> Result<BTreeSet<String>, LoginFailure> {
        let (mut groups, attribute) = (BTreeSet::new(), &self.member_attribute);
        let Some(base) = &self.base else {
            return Ok(groups);
        };
        // POSIX groups list names instead of DNs.
        let is_posix = attribute.eq_ignore_ascii_case("memberUid");
        let mut members = vec![if is_posix { &user.name } else { &user.dn }.clone()];
        for level in 0..=self.depth {
            let mut parents = Vec::new();
            for members in members.chunks(MEMBERS_PER_SEARCH) {
                let filter = Filter::any(members.iter().map(|dn| Filter::equal(attribute, dn)));
                let found = self.search(connection, base, filter, level == self.depth);
                let found = found.await?.into_iter();
                parents.extend(found.filter(|group| groups.insert(group.clone())));
                if groups.len() > GROUPS_MAX {
                    let reason = format!("'{}' is in more than {GROUPS_MAX} groups", user.dn);
                    return Err(LoginFailure::Refused(reason));
                }
            }
            members = parents;
        }
        Ok(groups)
    }

    /// Returns the groups that match `filter`. At the last level of nesting, it may leave out groups
    /// without scopes.
    async fn search(
        &self,
        connection: &mut Connection,
        base: &str,
        mut filter: Filter,
        is_last_level: bool,
    ) -> Result<BTreeSet<String>, LdapError> {
        if is_last_level {
            // Groups without scopes are wanted only for the explanation of a login.
            let found = connection.search_subtree(base, &filter, None).await?;
            if found.is_complete {
                return Ok(found.entries.into_iter().map(|entry| entry.dn).collect());
            }
            filter = Filter::all([filter, self.configured_names()]);
        }
        let mut groups = BTreeSet::new();
        let mut partitions = vec![Partition::Except(BTreeSet::new())];
        while let Some(partition) = partitions.pop().filter(|_| groups.len() <= GROUPS_MAX) {
            let filter = partition.restrict(&filter);
            let found = connection.search_subtree(base, &filter, None).await?;
            let dns = found.entries.into_iter().map(|entry| entry.dn);
            let dns: Vec<_> = dns.collect();
            if !found.is_complete {
                partitions.extend(partition.split(&dns).ok_or(LdapError::SizeLimit)?);
            }
            groups.extend(dns);
        }
        Ok(groups)
    }

    /// Returns a filter that matches every group with scopes, and others of the same name.
    fn configured_names(&self) -> Filter {
        let names = self
            .scopes
            .iter()
            .filter_map(|(group, _)| group.as_ref()?.first());
        Filter::any(names.map(|(attribute, value)| {
            match (value.split_once(VHOST), value.rsplit_once(VHOST)) {
                (Some((prefix, _)), Some((_, suffix))) => Filter::around(attribute, prefix, suffix),
                _ => Filter::equal(attribute, value),
            }
        }))
    }

    /// Returns the scopes of a member of `groups`, and notes their origin.
    pub(super) fn scopes(
        &self,
        user: &str,
        groups: &BTreeSet<String>,
        notes: &mut Vec<String>,
    ) -> Scopes {
        let mut scopes = Scopes::default();
        let variables = |name: &str| (name == "username").then(|| user.to_owned());
        let mut grant = |granted: &[String], vhost: Option<&str>| {
            for scope in granted {
                // The scopes were validated at startup.
                let _ = scopes.add_with_vhost(scope, &variables, vhost);
            }
        };
        for (_, granted) in self.scopes.iter().filter(|(group, _)| group.is_none()) {
            grant(granted, None);
        }
        let (mut used, mut unused) = (Vec::new(), Vec::new());
        for group in groups {
            let (dn, mut is_used) = (Dn::parse(group), false);
            for (pattern, granted) in &self.scopes {
                let both = pattern.as_ref().zip(dn.as_ref());
                if let Some(vhost) = both.and_then(|(pattern, dn)| pattern.capture(VHOST, dn)) {
                    grant(granted, vhost);
                    is_used = true;
                }
            }
            if is_used {
                used.push(format!("member of '{group}'"));
            } else {
                unused.push(format!(
                    "member of '{group}', which is not in auth.ldap.groups"
                ));
            }
        }
        notes.extend(used.into_iter().chain(unused).take(NOTED_GROUPS_MAX));
        if groups.len() > NOTED_GROUPS_MAX {
            let more = groups.len() - NOTED_GROUPS_MAX;
            notes.push(format!("member of {more} more groups"));
        }
        scopes
    }
}

impl Partition {
    fn restrict(&self, filter: &Filter) -> Filter {
        let has_name = |(attribute, value): &Rdn| Filter::equal(attribute, value);
        let names = match self {
            Self::Only(names) => Filter::any(names.iter().map(has_name)),
            Self::Except(names) if names.is_empty() => return filter.clone(),
            Self::Except(names) => Filter::any(names.iter().map(has_name)).negated(),
        };
        Filter::all([filter.clone(), names])
    }

    /// Returns smaller partitions that cover this one, given some of its groups. The names that were
    /// found are searched again, because other subtrees may have groups with the same names.
    fn split(self, found: &[String]) -> Option<Vec<Self>> {
        let halves = |names: &[Rdn]| {
            let chunks = names.chunks(names.len().div_ceil(2));
            chunks.map(|half| Self::Only(half.to_vec())).collect()
        };
        match self {
            Self::Only(names) => (names.len() > 1).then(|| halves(&names)),
            Self::Except(mut excluded) => {
                let names = found
                    .iter()
                    .filter_map(|dn| Dn::parse(dn)?.first().cloned());
                let new: Vec<_> = names.filter(|name| excluded.insert(name.clone())).collect();
                let mut partitions: Vec<_> = (!new.is_empty()).then(|| halves(&new))?;
                partitions.push(Self::Except(excluded));
                Some(partitions)
            }
        }
    }
}

/// Why an entry of the configured groups is invalid.
#[derive(Debug, thiserror::Error)]
enum InvalidGroup {
    #[error("invalid scope '{0}': {1}")]
    Scope(String, ScopeError),
    #[error("'{0}' is not a DN")]
    Name(String),
}

fn parse_group(group: &str, scopes: &[String]) -> Result<(Option<Dn>, Vec<String>), InvalidGroup> {
    // Scopes write variables without the dollar sign, but both forms are accepted here.
    let scopes: Vec<_> = scopes
        .iter()
        .map(|scope| scope.replace("${", "{"))
        .collect();
    for scope in &scopes {
        let added = Scopes::default().add(scope, &|name| (name == "username").then(String::new));
        added.map_err(|error| InvalidGroup::Scope(scope.clone(), error))?;
    }
    let dn = (group != EVERYONE)
        .then(|| Dn::parse(group).ok_or_else(|| InvalidGroup::Name(group.into())));
    Ok((dn.transpose()?, scopes))
}
