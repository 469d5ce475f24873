//! Derives the cluster's links from the routing table. Every node derives the same ones.
//!
//! A policy has a link for each pair of an object and an upstream, so a few requests could define
//! millions. The plan therefore has at most [`Settings::max_per_vhost`] *limited* links in each
//! virtual host: those with an author who is not an administrator. It takes shovels first, then
//! exchanges, then queues, each by name. The next link is listed as failed, and the rest are left
//! out. The link of an exchange with many bindings counts several times.
//!
//! Cost: the link parameters and the planned links, plus every exchange and queue of the virtual
//! hosts that have a federation policy.
//!
//! [`Settings::max_per_vhost`]: crate::Settings::max_per_vhost

mod admission;
mod definitions;
mod forecast;
mod link;
mod objects;
pub(crate) mod shovel_queue;
#[cfg(test)]
mod tests;

pub use admission::{LimitError, check_limits};
pub use forecast::{Fate, Forecast};
pub use link::{Definition, Federated, Link, LinkId, LinkKind, Runner};
pub use shovel_queue::own_queue_here;

use crate::definition::DefinitionError;
use crate::host::Host;
use definitions::{Definitions, LinkTemplate, is_limited};
use objects::Objects;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use warren_model::command::Policy;
use warren_routing::Table;

/// Returns the links of all virtual hosts, or of `only_vhost`.
pub async fn plan(host: &dyn Host, only_vhost: Option<&str>) -> BTreeMap<LinkId, Link> {
    let limit = host.settings().max_per_vhost;
    Plan::new(|| host.table(), only_vhost, limit).await.links
}

/// The links that the routing table defines.
#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) links: BTreeMap<LinkId, Link>,
    /// The virtual host, kind and name of each object whose links the limit may have left out.
    incomplete: BTreeSet<(String, LinkKind, String)>,
    /// The virtual hosts that define links.
    pub(crate) vhosts: Vec<String>,
    /// The number of objects examined.
    pub(crate) cost: usize,
}

impl Plan {
    pub(crate) async fn new<T: Deref<Target = Table>>(
        lock_table: impl Fn() -> T,
        only_vhost: Option<&str>,
        limit: usize,
    ) -> Self {
        let vhosts: Vec<String> = match only_vhost {
            Some(vhost) => vec![vhost.to_owned()],
            None => lock_table().vhosts().map(str::to_owned).collect(),
        };
        let mut plan = Self::default();
        for vhost in &vhosts {
            let Some(definitions) = Definitions::copy_if_any(&lock_table(), vhost) else {
                continue;
            };
            plan.vhosts.push(vhost.clone());
            let mut quota = Quota::new(limit);
            plan.add_shovels(vhost, &definitions, &mut quota);
            plan.add_federation(&lock_table, vhost, &definitions, &mut quota)
                .await;
            plan.cost += definitions.parameter_count();
            if let Some((id, mut link)) = quota.first_excess {
                // Even if this link is paused, a node must report that others are left out.
                let reporter = lock_table()
                    .nodes()
                    .find(|node| node.up)
                    .map(|node| node.id);
                link.runner = Runner::Owner(reporter);
                link.definition = Err(DefinitionError::over_limit(limit));
                plan.links.insert(id, link);
            }
        }
        plan.cost += vhosts.len() + plan.links.len();
        plan
    }

    /// Returns a number that grows with every change to `table` that could change the plan.
    pub(crate) fn input_count(&self, table: &Table) -> u64 {
        table.change_count(self.vhosts.iter().map(String::as_str))
    }

    /// Returns whether a link no longer exists. One that may only be left out has not been removed,
    /// so it keeps its upstream queue.
    pub(crate) fn is_removed(&self, id: &LinkId) -> bool {
        !self.links.contains_key(id)
            && !self
                .incomplete
                .contains(&(id.vhost.clone(), id.kind, id.name.clone()))
    }

    fn add_shovels(&mut self, vhost: &str, definitions: &Definitions, quota: &mut Quota) {
        for (name, shovel) in &definitions.shovels {
            let link = std::iter::once_with(|| (LinkId::shovel(vhost, name), shovel.shovel_link()));
            if !shovel.is_limited() {
                self.links.extend(link);
            } else if !quota.admit(link, 1, &mut self.links) {
                self.incomplete
                    .insert((vhost.to_owned(), LinkKind::Shovel, name.clone()));
            }
        }
    }

    async fn add_federation<T: Deref<Target = Table>>(
        &mut self,
        lock_table: &impl Fn() -> T,
        vhost: &str,
        definitions: &Definitions,
        quota: &mut Quota,
    ) {
        let mut by_policy: BTreeMap<&str, Templates> = BTreeMap::new();
        let mut objects = Objects::new(lock_table, vhost, definitions);
        while let Some((object, policy)) = objects.next().await {
            let templates = by_policy
                .entry(&policy.name)
                .or_insert_with(|| Templates::new(definitions, policy, quota.wanted()));
            let link = |template: &LinkTemplate| template.link(vhost, &object);
            self.links.extend(templates.unlimited.iter().map(link));
            if !templates.has_limited {
                continue;
            }
            let weight = match quota.wanted() {
                0 => 1,
                _ => objects.weight(&object).await,
            };
            if !quota.admit(templates.limited.iter().map(link), weight, &mut self.links) {
                self.incomplete
                    .insert((vhost.to_owned(), object.kind(), object.name));
            }
        }
        self.cost += objects.examined;
    }
}

/// The upstreams of one policy.
#[derive(Default)]
struct Templates {
    unlimited: Vec<LinkTemplate>,
    limited: Vec<LinkTemplate>,
    /// Whether the policy may have limited upstreams, even if none was prepared.
    has_limited: bool,
}

impl Templates {
    /// Prepares at most `wanted` limited ones, because many policies may select many upstreams.
    fn new(definitions: &Definitions, policy: &Policy, wanted: usize) -> Self {
        let mut templates = Self::default();
        if wanted == 0 && is_limited(definitions.policy_author(policy)) {
            templates.has_limited = true;
            return templates;
        }
        for selected in definitions.select(policy) {
            templates.has_limited |= selected.is_limited();
            if !selected.is_limited() {
                templates.unlimited.push(selected.template());
            } else if templates.limited.len() < wanted {
                templates.limited.push(selected.template());
            }
        }
        templates
    }
}

/// Counts the limited links of one virtual host.
struct Quota {
    left: usize,
    first_excess: Option<(LinkId, Link)>,
}

impl Quota {
    fn new(limit: usize) -> Self {
        Self {
            left: limit,
            first_excess: None,
        }
    }

    /// Returns how many more links [`Self::admit`] could look at.
    fn wanted(&self) -> usize {
        match self.first_excess {
            Some(_) => 0,
            None => self.left.saturating_add(1),
        }
    }

    /// Adds the candidates that fit, each of which counts `weight` times. Returns whether the
    /// virtual host is still within its limit.
    fn admit(
        &mut self,
        mut candidates: impl Iterator<Item = (LinkId, Link)>,
        weight: usize,
        links: &mut BTreeMap<LinkId, Link>,
    ) -> bool {
        while self.first_excess.is_none()
            && let Some((id, link)) = candidates.next()
        {
            match self.left.checked_sub(weight) {
                Some(left) => {
                    self.left = left;
                    links.insert(id, link);
                }
                None => self.first_excess = Some((id, link)),
            }
        }
        self.first_excess.is_none()
    }
}
