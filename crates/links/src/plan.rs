//! Derives the cluster's links from the routing table. Every node derives the same ones.
//!
//! Cost: the link parameters, plus every exchange and queue of the virtual hosts that have a
//! federation policy. The table is locked for one chunk of those at a time.

use crate::authority::{Authority, FederationAuthors};
use crate::definition::DefinitionError;
use crate::definition::shovel::Shovel;
use crate::definition::upstream::{MEMBER_KEY, POLICY_KEYS, Upstream, with_overrides};
use crate::host::Host;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use warren_model::NodeId;
use warren_model::command::{ParameterKey, Policy, QueueLocation};
use warren_model::link::{SHOVEL, UPSTREAM, UPSTREAM_SET};
use warren_protocol::{Table as FieldTable, Value as Field};
use warren_routing::{LinkState, Pattern, QueueView, Table};

/// Maximum number of objects examined under one lock of the table.
const CHUNK_SIZE: usize = 512;
/// The implicit set of all upstreams.
const ALL: &str = "all";

/// What a link moves messages for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkKind {
    /// A shovel.
    Shovel,
    /// A federated exchange.
    Exchange,
    /// A federated queue.
    Queue,
}

impl LinkKind {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::Shovel, Self::Exchange, Self::Queue];

    /// Returns the name used in logs, metrics and the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Shovel => "shovel",
            Self::Exchange => "exchange",
            Self::Queue => "queue",
        }
    }
}

/// The identity of a link. Field names are part of the wire format between nodes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct LinkId {
    /// The virtual host of the parameter.
    pub vhost: String,
    /// The kind.
    pub kind: LinkKind,
    /// The name of the shovel, or of the federated exchange or queue.
    pub name: String,
    /// The name of the upstream. Empty for a shovel.
    pub upstream: String,
    /// The name of the exchange or queue on the upstream. Empty for a shovel.
    pub upstream_name: String,
}

impl LinkId {
    /// Returns the identity of a shovel.
    pub fn shovel(vhost: &str, name: &str) -> Self {
        Self {
            vhost: vhost.to_owned(),
            kind: LinkKind::Shovel,
            name: name.to_owned(),
            upstream: String::new(),
            upstream_name: String::new(),
        }
    }

    /// Returns the key of the parameter that defines the link's connections.
    pub fn parameter(&self) -> ParameterKey {
        let (component, name) = match self.kind {
            LinkKind::Shovel => (SHOVEL, &self.name),
            LinkKind::Exchange | LinkKind::Queue => (UPSTREAM, &self.upstream),
        };
        ParameterKey {
            vhost: self.vhost.clone(),
            component: component.to_owned(),
            name: name.clone(),
        }
    }

    /// Returns a stable hash, which the HTTP API shows as a federation link's id.
    pub fn short(&self) -> u32 {
        let mut hasher = blake3::Hasher::new();
        for part in [
            &self.vhost,
            self.kind.name(),
            &self.name,
            &self.upstream,
            &self.upstream_name,
        ] {
            hasher
                .update(&(part.len() as u64).to_be_bytes())
                .update(part.as_bytes());
        }
        let [a, b, c, d, ..] = *hasher.finalize().as_bytes();
        u32::from_be_bytes([a, b, c, d])
    }
}

/// A link that the routing table defines.
#[derive(Clone, PartialEq, Debug)]
pub struct Link {
    /// Where it runs.
    pub runner: Runner,
    /// The revision of its parameter; 0 if that was never started.
    pub revision: u64,
    /// What it does. Imports and older releases may have stored an invalid parameter.
    pub definition: Result<Definition, DefinitionError>,
    /// Whose rights it has in this cluster.
    pub authority: Arc<Authority>,
}

/// The node that runs a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Runner {
    /// No node, until an operator resumes it.
    Paused,
    /// The owner of its parameter, if any node is up.
    Owner(Option<NodeId>),
    /// The leader of the federated queue, which knows when its consumers are idle.
    QueueLeader(QueueLocation),
}

impl Runner {
    fn new(state: Option<LinkState>, queue: Option<QueueLocation>) -> Self {
        match (state.filter(|state| !state.paused), queue) {
            (None, _) => Self::Paused,
            (Some(state), None) => Self::Owner(state.owner),
            (Some(_), Some(location)) => Self::QueueLeader(location),
        }
    }

    /// Returns the node that should run the link now.
    pub fn node(self, host: &dyn Host) -> Option<NodeId> {
        match self {
            Self::Paused => None,
            Self::Owner(node) => node,
            Self::QueueLeader(location) => host.queue_leader(location),
        }
    }
}

/// What a link does.
#[derive(Clone, PartialEq, Debug)]
pub enum Definition {
    /// A shovel.
    Shovel(Arc<Shovel>),
    /// A federation link.
    Federated(Arc<Federated>),
}

/// An upstream as one policy uses it.
#[derive(PartialEq, Debug)]
pub struct Federated {
    /// The upstream, with the overrides of its set.
    pub upstream: Upstream,
    /// The policy's name.
    pub policy: String,
}

/// Returns the links of all virtual hosts, or of `only_vhost`.
pub async fn plan(host: &dyn Host, only_vhost: Option<&str>) -> BTreeMap<LinkId, Link> {
    plan_with_cost(host, only_vhost).await.0
}

/// Like [`plan`], but also returns the number of objects examined.
pub(crate) async fn plan_with_cost(
    host: &dyn Host,
    only_vhost: Option<&str>,
) -> (BTreeMap<LinkId, Link>, usize) {
    let vhosts: Vec<String> = match only_vhost {
        Some(vhost) => vec![vhost.to_owned()],
        None => host.table().vhosts().map(str::to_owned).collect(),
    };
    let (mut links, mut examined) = (BTreeMap::new(), vhosts.len());
    for vhost in &vhosts {
        links.extend(shovels(&host.table(), vhost));
        examined += add_federation_links(|| host.table(), vhost, &mut links).await;
    }
    examined += links.len();
    (links, examined)
}

/// Adds the federation links of `vhost`, and returns the number of objects examined.
async fn add_federation_links<T: Deref<Target = Table>>(
    lock_table: impl Fn() -> T,
    vhost: &str,
    links: &mut BTreeMap<LinkId, Link>,
) -> usize {
    let (mut policies, mut examined) = (PolicyMembers::default(), 0);
    policies.refresh(&lock_table(), vhost);
    if policies.members.is_empty() {
        return 0;
    }
    for objects in [exchanges_after, queues_after] {
        let mut after = String::new();
        loop {
            let mut chunk = {
                let table = lock_table();
                policies.refresh(&table, vhost);
                objects(&table, vhost, &after)
            };
            examined += chunk.len();
            for object in &chunk {
                let members = (object.policy.as_ref()).and_then(|name| policies.members.get(name));
                let members = members.into_iter().flatten();
                links.extend(members.map(|member| member.link(vhost, object)));
            }
            let Some(last) = chunk.pop() else { break };
            after = last.name;
            tokio::task::yield_now().await;
        }
    }
    examined
}

/// The upstreams of a virtual host's policies, by the policy's name.
///
/// They must come from the same policies that the objects are matched with. Otherwise a replaced
/// policy would select objects with the rights of its previous author, and the links of a new
/// policy would appear to be removed, which deletes their upstream queues.
#[derive(Default)]
struct PolicyMembers {
    policies: Vec<Policy>,
    members: BTreeMap<String, Vec<Member>>,
}

impl PolicyMembers {
    fn refresh(&mut self, table: &Table, vhost: &str) {
        if !table.policies(vhost, false).eq(&self.policies) {
            self.policies = table.policies(vhost, false).cloned().collect();
            self.members = federation_policies(table, vhost);
        }
    }
}

fn parameters<'a>(
    table: &'a Table,
    vhost: &'a str,
    component: &'a str,
) -> impl Iterator<Item = (&'a ParameterKey, Value)> {
    let of_component = table
        .parameters(vhost)
        .filter(move |(key, _)| key.component == component);
    // The stored text was serialized from JSON, so it parses.
    of_component.map(|(key, value)| (key, serde_json::from_str(value).unwrap_or_default()))
}

fn shovels<'a>(table: &'a Table, vhost: &'a str) -> impl Iterator<Item = (LinkId, Link)> {
    parameters(table, vhost, SHOVEL).map(move |(key, value)| {
        let state = table.link_state(key);
        let definition = Shovel::parse(&value).map(|shovel| Definition::Shovel(shovel.into()));
        let authority = Authority::new([table.parameter_author(key)], definition.as_ref().ok());
        let link = Link {
            runner: Runner::new(state, None),
            revision: state.map_or(0, |state| state.revision),
            definition,
            authority: Arc::new(authority),
        };
        (LinkId::shovel(vhost, &key.name), link)
    })
}

/// An exchange or queue.
struct Object {
    name: String,
    /// Set for a queue.
    location: Option<QueueLocation>,
    /// The policy that applies, unless the object cannot be federated.
    policy: Option<String>,
}

fn exchanges_after(table: &Table, vhost: &str, after: &str) -> Vec<Object> {
    let chunk = table.exchanges_after(vhost, after).take(CHUNK_SIZE);
    let objects = chunk.map(|exchange| {
        let policy = table.policy_of_exchange(vhost, exchange.name).policy;
        Object {
            name: exchange.name.to_owned(),
            location: None,
            policy: policy.filter(|_| !exchange.internal).map(str::to_owned),
        }
    });
    objects.collect()
}

fn queues_after(table: &Table, vhost: &str, after: &str) -> Vec<Object> {
    let chunk = table.queues_after(vhost, after).take(CHUNK_SIZE);
    let objects = chunk.map(|queue| {
        let policy = table.policy_of_queue(vhost, queue.name, queue.kind).policy;
        Object {
            name: queue.name.to_owned(),
            location: Some(queue.place),
            policy: policy.filter(|_| can_federate(&queue)).map(str::to_owned),
        }
    });
    objects.collect()
}

fn can_federate(queue: &QueueView<'_>) -> bool {
    let arguments = FieldTable::parse(queue.arguments).unwrap_or_default();
    queue.exclusive.is_none()
        && queue.kind != "stream"
        && arguments.get("x-internal-purpose").is_none()
}

/// One of the upstreams that a policy selects.
struct Member {
    name: String,
    state: Option<LinkState>,
    /// The value, with the overrides of its set.
    value: Value,
    definition: Result<Definition, DefinitionError>,
    exchange_authority: Arc<Authority>,
    queue_authority: Arc<Authority>,
}

impl Member {
    fn link(&self, vhost: &str, object: &Object) -> (LinkId, Link) {
        let kind = object
            .location
            .map_or(LinkKind::Exchange, |_| LinkKind::Queue);
        // Read from the raw value, so that a link keeps its identity, and thus its upstream queue,
        // when an import makes its upstream invalid.
        let renamed = self.value[kind.name()]
            .as_str()
            .filter(|name| !name.is_empty());
        let id = LinkId {
            vhost: vhost.to_owned(),
            kind,
            name: object.name.clone(),
            upstream: self.name.clone(),
            upstream_name: renamed.unwrap_or(&object.name).to_owned(),
        };
        let link = Link {
            runner: Runner::new(self.state, object.location),
            revision: self.state.map_or(0, |state| state.revision),
            definition: self.definition.clone(),
            authority: match object.location {
                Some(_) => self.queue_authority.clone(),
                None => self.exchange_authority.clone(),
            },
        };
        (id, link)
    }
}

/// Returns the existing upstreams of each policy that has any, by the policy's name.
fn federation_policies(table: &Table, vhost: &str) -> BTreeMap<String, Vec<Member>> {
    let upstreams: BTreeMap<&str, (&ParameterKey, Value)> = parameters(table, vhost, UPSTREAM)
        .map(|(key, value)| (key.name.as_str(), (key, value)))
        .collect();
    if upstreams.is_empty() {
        return BTreeMap::new();
    }
    let names: Vec<&str> = upstreams.keys().copied().collect();
    let policies = table.policies(vhost, false).filter_map(|policy| {
        let (set, selected) = select_upstreams(table, vhost, &policy.definition, &names)?;
        let set_author = set.map(|set| table.parameter_author(set));
        let policy_author = table.policy_author(vhost, &policy.name);
        let member = |(name, overrides): Selected| {
            let (key, original) = upstreams.get(name.as_str())?;
            let value = with_overrides(original, &overrides);
            let definition = Upstream::parse(&value).map(|upstream| {
                let policy = policy.name.clone();
                Definition::Federated(Arc::new(Federated { upstream, policy }))
            });
            let authors = FederationAuthors {
                upstream: table.parameter_author(key),
                policy: policy_author,
                set: set_author.as_slice(),
            };
            let [exchange_authority, queue_authority] =
                [LinkKind::Exchange, LinkKind::Queue].map(|kind| {
                    let definition = definition.as_ref().ok();
                    Arc::new(Authority::federated(
                        &authors,
                        kind,
                        [original, &value],
                        definition,
                    ))
                });
            Some(Member {
                name,
                state: table.link_state(key),
                value,
                definition,
                exchange_authority,
                queue_authority,
            })
        };
        let members: Vec<Member> = selected.into_iter().filter_map(member).collect();
        (!members.is_empty()).then(|| (policy.name.clone(), members))
    });
    policies.collect()
}

/// The name of an upstream, and the keys that its set overrides.
type Selected = (String, Map<String, Value>);

/// Returns the set that a policy's definition names, if any, and the upstreams that it selects.
fn select_upstreams<'a>(
    table: &'a Table,
    vhost: &'a str,
    definition: &[u8],
    names: &[&str],
) -> Option<(Option<&'a ParameterKey>, Vec<Selected>)> {
    let definition = FieldTable::parse(definition).ok()?;
    let plain = |name: &&str| ((*name).to_owned(), Map::new());
    let texts = POLICY_KEYS.map(|key| {
        let Some(Field::LongStr(text)) = definition.get(key) else {
            return None;
        };
        std::str::from_utf8(text).ok()
    });
    Some(match texts {
        [Some(name), _, _] => (None, vec![plain(&name)]),
        [None, Some(ALL), _] => (None, names.iter().map(plain).collect()),
        [None, Some(set), _] => {
            let (key, members) =
                parameters(table, vhost, UPSTREAM_SET).find(|(key, _)| key.name == set)?;
            let named = |member: &Value| {
                Some((
                    member[MEMBER_KEY].as_str()?.to_owned(),
                    member.as_object()?.clone(),
                ))
            };
            let members = members.as_array()?.iter().filter_map(named);
            (Some(key), members.collect())
        }
        [None, None, Some(pattern)] => {
            let pattern = Pattern::new(pattern).ok()?;
            let matching = names.iter().filter(|name| pattern.is_match(name));
            (None, matching.map(plain).collect())
        }
        [None, None, None] => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use warren_model::Command;
    use warren_model::author::{Author, Authored, AuthoredChange};
    use warren_model::command::ApplyTo;
    use warren_protocol::OwnedTable;
    use warren_routing::ApplyOutput;

    /// Returns a table in which one policy federates exchanges from another virtual host.
    fn table_with_policy(name: &str, pattern: &str, author: Author) -> Table {
        let mut definition = OwnedTable::new();
        definition.put("federation-upstream", "u");
        let change = AuthoredChange::Policy(Policy {
            vhost: "v".into(),
            operator: false,
            name: name.into(),
            pattern: pattern.into(),
            apply_to: ApplyTo::All,
            priority: 0,
            definition: definition.to_bytes(),
        });
        let (cluster, shards) = (1, 1);
        let mut table = Table::new();
        for command in [
            Command::BootstrapCluster { cluster, shards },
            Command::PutVhost { name: "v".into() },
            Command::PutParameter {
                parameter: ParameterKey {
                    vhost: "v".into(),
                    component: UPSTREAM.into(),
                    name: "u".into(),
                },
                value: r#"{"uri": "amqp:///other"}"#.into(),
            },
            Command::Authored(Box::new(Authored { author, change })),
        ] {
            table.apply(table.index() + 1, &[command], &mut ApplyOutput::default());
        }
        table
    }

    /// Returns the links of a plan during which an administrator's policy `p` is replaced.
    async fn links_during_change(after: &Table) -> Vec<(LinkId, Link)> {
        let before = table_with_policy("p", "^amq.direct$", Author::Administrator);
        let (current, mut links) = (Cell::new(&before), BTreeMap::new());
        add_federation_links(|| current.replace(after), "v", &mut links).await;
        links.into_iter().collect()
    }

    #[tokio::test]
    async fn policy_replaced_during_a_plan_has_the_rights_of_its_new_author() {
        let tenant = Author::Internal("tenant".into());
        let after = table_with_policy("p", "^amq.topic$", tenant.clone());
        let [(id, link)] = &links_during_change(&after).await[..] else {
            panic!("expected one link");
        };
        assert_eq!(id.name, "amq.topic");
        assert_eq!(link.authority.authors, [tenant]);
    }

    #[tokio::test]
    async fn policy_renamed_during_a_plan_keeps_its_links() {
        let after = table_with_policy("renamed", "^amq.direct$", Author::Administrator);
        assert_eq!(links_during_change(&after).await.len(), 1);
    }
}
