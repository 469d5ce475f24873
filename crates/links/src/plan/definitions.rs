//! A copy of the parameters and policies that define the links of one virtual host.
//!
//! The copy is taken under one lock of the table, so a plan is consistent although it locks the
//! table many times. Otherwise a replaced policy would select objects with the rights of its
//! previous author, and the links of a renamed policy would appear to be removed, which deletes
//! their upstream queues.

use super::link::{Definition, Federated, Link, LinkId, LinkKind, Runner};
use super::objects::Object;
use crate::authority::{Authority, FederationAuthors};
use crate::definition::DefinitionError;
use crate::definition::shovel::Shovel;
use crate::definition::upstream::{MEMBER_KEY, POLICY_KEYS, Upstream, with_overrides};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use warren_amqp091::{Table as FieldTable, Value as Field};
use warren_model::author::{Author, AuthoredChange};
use warren_model::command::{ParameterKey, Policy};
use warren_model::link::{LinkChange, SHOVEL, UPSTREAM, UPSTREAM_SET};
use warren_routing::{LinkState, Pattern, PolicyMatcher, Table};

/// The implicit set of all upstreams.
const ALL: &str = "all";

/// The name of an upstream, and the keys that a set overrides.
type SetMember = (String, Map<String, Value>);

/// The definitions of one virtual host, each by name.
pub(super) struct Definitions {
    pub(super) shovels: BTreeMap<String, StoredParameter>,
    upstreams: BTreeMap<String, StoredParameter>,
    sets: BTreeMap<String, StoredParameter>,
    pub(super) policies: PolicyMatcher,
    /// Has an entry for each policy that federates.
    federating: BTreeMap<String, FederatingPolicy>,
}

struct FederatingPolicy {
    author: Option<Author>,
    has_upstream_pattern: bool,
}

impl FederatingPolicy {
    fn new(policy: &Policy, author: Option<&Author>) -> Self {
        Self {
            author: author.cloned(),
            has_upstream_pattern: upstream_pattern(policy).is_some(),
        }
    }
}

/// The limited definitions of federation, which every plan reads even if they define no link.
pub(super) struct Usage {
    /// Upstreams, sets and policies.
    pub(super) definitions: usize,
    pub(super) set_bytes: usize,
    pub(super) upstream_patterns: usize,
}

/// A shovel, an upstream or a set of upstreams.
#[derive(Default)]
pub(super) struct StoredParameter {
    value: String,
    author: Option<Author>,
    state: Option<LinkState>,
    /// For a set, the members whose upstreams exist. Many policies may name the same set.
    members: OnceLock<Vec<SetMember>>,
}

/// An upstream that a policy selects.
pub(super) struct Selected<'a> {
    policy: &'a str,
    policy_author: Option<&'a Author>,
    name: &'a str,
    upstream: &'a StoredParameter,
    /// The set that names the upstream, and the keys that it overrides.
    set: Option<(&'a StoredParameter, &'a Map<String, Value>)>,
}

/// The parts that the links of one policy and one upstream share.
pub(super) struct LinkTemplate {
    upstream: String,
    state: Option<LinkState>,
    definition: Result<Definition, DefinitionError>,
    /// For exchanges and for queues: the name on the upstream if it is fixed, and the rights.
    by_kind: [(Option<String>, Arc<Authority>); 2],
}

/// Returns whether the links of this author count towards the limit.
pub(super) fn is_limited(author: Option<&Author>) -> bool {
    author.is_some_and(|author| *author != Author::Administrator)
}

impl Definitions {
    /// Copies the definitions, or returns `None` if the virtual host has no such parameter.
    pub(super) fn copy_if_any(table: &Table, vhost: &str) -> Option<Self> {
        let mut components = table.parameters(vhost).map(|(key, _)| &*key.component);
        let has_any = components.any(|component| [SHOVEL, UPSTREAM].contains(&component));
        has_any.then(|| Self::copy(table, vhost))
    }

    pub(super) fn copy(table: &Table, vhost: &str) -> Self {
        let federating = table
            .policies(vhost, false)
            .filter(|policy| selectors(policy) != [None; 3]);
        let with_author = |policy: &Policy| {
            let author = table.policy_author(vhost, &policy.name);
            (policy.name.clone(), FederatingPolicy::new(policy, author))
        };
        let mut definitions = Self {
            shovels: BTreeMap::new(),
            upstreams: BTreeMap::new(),
            sets: BTreeMap::new(),
            policies: table.policy_matcher(vhost),
            federating: federating.map(with_author).collect(),
        };
        for (key, value) in table.parameters(vhost) {
            if let Some(stored) = definitions.entry(key) {
                value.clone_into(&mut stored.value);
                stored.author = table.parameter_author(key).cloned();
                stored.state = table.link_state(key);
            }
        }
        definitions
    }

    /// Returns `None` if the parameter's component does not define links.
    fn entry(&mut self, key: &ParameterKey) -> Option<&mut StoredParameter> {
        Some(self.of_component(key)?.entry(key.name.clone()).or_default())
    }

    fn of_component(
        &mut self,
        key: &ParameterKey,
    ) -> Option<&mut BTreeMap<String, StoredParameter>> {
        Some(match key.component.as_str() {
            SHOVEL => &mut self.shovels,
            UPSTREAM => &mut self.upstreams,
            UPSTREAM_SET => &mut self.sets,
            _ => return None,
        })
    }

    /// Makes a change in this copy. Returns the previous author, or `None` if there was none.
    pub(super) fn apply(&mut self, author: &Author, change: &AuthoredChange) -> Option<Author> {
        for set in self.sets.values_mut() {
            set.members.take();
        }
        let author = author.clone();
        match change {
            AuthoredChange::Link(LinkChange { parameter, .. }) => {
                self.entry(parameter)?.author.replace(author)
            }
            AuthoredChange::Parameter(key, value) => {
                let stored = self.entry(key)?;
                stored.value.clone_from(value);
                stored.author.replace(author)
            }
            AuthoredChange::Policy(policy) => {
                // The table refuses an invalid pattern with its own message.
                self.policies.put(policy.clone()).ok()?;
                let new = FederatingPolicy::new(policy, Some(&author));
                self.federating.insert(policy.name.clone(), new)?.author
            }
        }
    }

    /// Sets a parameter in this copy as an import does, or removes it. A changed one is paused.
    pub(super) fn import_parameter(&mut self, key: &ParameterKey, value: Option<&str>) {
        let Some(value) = value else {
            if let Some(parameters) = self.of_component(key) {
                parameters.remove(&key.name);
            }
            return;
        };
        if let Some(stored) = self.entry(key).filter(|stored| stored.value != value) {
            (stored.value, stored.state) = (value.to_owned(), None);
        }
    }

    /// Returns whether any policy may select an upstream.
    pub(super) fn has_federation(&self) -> bool {
        !self.federating.is_empty() && !self.upstreams.is_empty()
    }

    /// Returns the number of parameters.
    pub(super) fn parameter_count(&self) -> usize {
        self.shovels.len() + self.upstreams.len() + self.sets.len()
    }

    pub(super) fn usage(&self) -> Usage {
        let upstreams = self.upstreams.values().filter(|one| one.is_limited());
        let sets = self.sets.values().filter(|set| set.is_limited());
        let policies = self
            .federating
            .values()
            .filter(|one| is_limited(one.author.as_ref()));
        Usage {
            definitions: upstreams.count() + sets.clone().count() + policies.clone().count(),
            set_bytes: sets.map(|set| set.value.len()).sum(),
            upstream_patterns: policies.filter(|one| one.has_upstream_pattern).count(),
        }
    }

    pub(super) fn policy_author(&self, policy: &Policy) -> Option<&Author> {
        self.federating.get(&policy.name)?.author.as_ref()
    }

    /// Returns the existing upstreams that a policy selects.
    pub(super) fn select<'a>(&'a self, policy: &'a Policy) -> Vec<Selected<'a>> {
        let policy_author = self.policy_author(policy);
        let select = |name: &str, set| {
            let (name, upstream) = self.upstreams.get_key_value(name)?;
            Some(Selected {
                policy: &policy.name,
                policy_author,
                name,
                upstream,
                set,
            })
        };
        let names = self.upstreams.keys();
        match selectors(policy) {
            [Some(name), _, _] => select(name, None).into_iter().collect(),
            [None, Some(ALL), _] => names.filter_map(|name| select(name, None)).collect(),
            [None, Some(set), _] => {
                let Some(set) = self.sets.get(set) else {
                    return Vec::new();
                };
                let members = set.members.get_or_init(|| self.existing_members(set));
                members
                    .iter()
                    .filter_map(|(name, overrides)| select(name, Some((set, overrides))))
                    .collect()
            }
            [None, None, Some(pattern)] => {
                let Ok(pattern) = Pattern::new(pattern) else {
                    return Vec::new();
                };
                let matching = names.filter(|name| pattern.is_match(name));
                matching.filter_map(|name| select(name, None)).collect()
            }
            [None, None, None] => Vec::new(),
        }
    }

    fn existing_members(&self, set: &StoredParameter) -> Vec<SetMember> {
        let members: Vec<Value> = serde_json::from_str(&set.value).unwrap_or_default();
        let existing = members.into_iter().filter_map(|member| {
            let Value::Object(overrides) = member else {
                return None;
            };
            let name = overrides.get(MEMBER_KEY)?.as_str()?.to_owned();
            self.upstreams
                .contains_key(&name)
                .then_some((name, overrides))
        });
        existing.collect()
    }
}

/// Returns the pattern with which a policy selects upstreams.
pub(super) fn upstream_pattern(policy: &Policy) -> Option<&str> {
    let [_, _, pattern] = selectors(policy);
    pattern
}

/// Returns the policy's value for each of [`POLICY_KEYS`].
fn selectors(policy: &Policy) -> [Option<&str>; 3] {
    let definition = FieldTable::parse(&policy.definition).unwrap_or_default();
    POLICY_KEYS.map(|key| {
        let Some(Field::LongStr(text)) = definition.get(key) else {
            return None;
        };
        std::str::from_utf8(text).ok()
    })
}

impl StoredParameter {
    pub(super) fn is_limited(&self) -> bool {
        is_limited(self.author.as_ref())
    }

    fn json(&self) -> Value {
        // The stored text was serialized from JSON, so it parses.
        serde_json::from_str(&self.value).unwrap_or_default()
    }

    pub(super) fn shovel_link(&self) -> Link {
        let definition =
            Shovel::parse(&self.json()).map(|shovel| Definition::Shovel(shovel.into()));
        Link {
            runner: Runner::new(self.state, None),
            revision: self.state.map_or(0, |state| state.revision),
            authority: Authority::new([self.author.as_ref()], definition.as_ref().ok()).into(),
            definition,
        }
    }
}

impl Selected<'_> {
    pub(super) fn is_limited(&self) -> bool {
        is_limited(self.policy_author)
            || self.upstream.is_limited()
            || self.set.is_some_and(|(set, _)| set.is_limited())
    }

    pub(super) fn template(&self) -> LinkTemplate {
        let original = self.upstream.json();
        let value = match self.set {
            Some((_, overrides)) => with_overrides(&original, overrides),
            None => original.clone(),
        };
        let definition = Upstream::parse(&value).map(|upstream| {
            let policy = self.policy.to_owned();
            Definition::Federated(Arc::new(Federated { upstream, policy }))
        });
        let set_author = self.set.map(|(set, _)| set.author.as_ref());
        let authors = FederationAuthors {
            upstream: self.upstream.author.as_ref(),
            policy: self.policy_author,
            set: set_author.as_slice(),
        };
        let by_kind = [LinkKind::Exchange, LinkKind::Queue].map(|kind| {
            // Read from the raw value, so that a link keeps its identity, and thus its upstream
            // queue, when an import makes its upstream invalid.
            let name = value[kind.name()].as_str().filter(|name| !name.is_empty());
            let valid = definition.as_ref().ok();
            let authority = Authority {
                is_limited: self.is_limited(),
                ..Authority::federated(&authors, kind, [&original, &value], valid)
            };
            (name.map(str::to_owned), Arc::new(authority))
        });
        LinkTemplate {
            upstream: self.name.to_owned(),
            state: self.upstream.state,
            definition,
            by_kind,
        }
    }
}

impl LinkTemplate {
    pub(super) fn link(&self, vhost: &str, object: &Object) -> (LinkId, Link) {
        let [of_exchanges, of_queues] = &self.by_kind;
        let (upstream_name, authority) = object.queue.map_or(of_exchanges, |_| of_queues);
        let id = LinkId {
            vhost: vhost.to_owned(),
            kind: object.kind(),
            name: object.name.clone(),
            upstream: self.upstream.clone(),
            upstream_name: upstream_name.as_ref().unwrap_or(&object.name).clone(),
        };
        let link = Link {
            runner: Runner::new(self.state, object.queue.map(|(location, _)| location)),
            revision: self.state.map_or(0, |state| state.revision),
            definition: self.definition.clone(),
            authority: authority.clone(),
        };
        (id, link)
    }
}
