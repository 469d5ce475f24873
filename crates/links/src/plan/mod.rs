//! Derives the cluster's links from the routing table. Every node derives the same ones.
//!
//! A policy has a link for each pair of an object and an upstream, so a few requests could define
//! millions. The plan therefore has at most [`Settings::max_per_vhost`] *limited* links in each
//! virtual host: those with an author who is not an administrator. It takes shovels first, then
//! exchanges, then queues, each by name. The next link is listed as failed, and the rest are left out.
//!
//! Cost: the link parameters and the planned links, plus every exchange and queue of the virtual
//! hosts that have a federation policy.
//!
//! [`Settings::max_per_vhost`]: crate::Settings::max_per_vhost

mod admission;
mod definitions;
mod link;
mod objects;
#[cfg(test)]
mod tests;

pub use admission::{LimitError, check_limits};
pub use link::{Definition, Federated, Link, LinkId, LinkKind, Runner};

use crate::definition::DefinitionError;
use crate::host::Host;
use definitions::{Definitions, LinkTemplate, is_limited};
use objects::visit_objects;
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
    /// The virtual hosts that are over the limit.
    incomplete: BTreeSet<String>,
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
            let mut quota = Quota::new(limit);
            plan.add_shovels(vhost, &definitions, &mut quota);
            plan.add_federation(&lock_table, vhost, &definitions, &mut quota)
                .await;
            plan.cost += definitions.parameter_count();
            if let Some((id, mut link)) = quota.first_excess {
                // Even if this link is paused, a node must report that others are left out.
                let reporter = (lock_table().nodes().find(|node| node.up)).map(|node| node.id);
                link.runner = Runner::Owner(reporter);
                link.definition = Err(DefinitionError::over_limit(limit));
                plan.links.insert(id, link);
                plan.incomplete.insert(vhost.clone());
            }
        }
        plan.cost += vhosts.len() + plan.links.len();
        plan
    }

    /// Returns whether a link no longer exists. One that may only be left out has not been removed,
    /// so it keeps its upstream queue.
    pub(crate) fn is_removed(&self, id: &LinkId) -> bool {
        !self.links.contains_key(id) && !self.incomplete.contains(&id.vhost)
    }

    fn add_shovels(&mut self, vhost: &str, definitions: &Definitions, quota: &mut Quota) {
        for (name, shovel) in &definitions.shovels {
            let link = std::iter::once_with(|| (LinkId::shovel(vhost, name), shovel.shovel_link()));
            match shovel.is_limited() {
                true => quota.admit(link, &mut self.links),
                false => self.links.extend(link),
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
        let examined = visit_objects(lock_table, vhost, definitions, |object, policy| {
            let templates = by_policy
                .entry(&policy.name)
                .or_insert_with(|| Templates::new(definitions, policy, quota.wanted()));
            let link = |template: &LinkTemplate| template.link(vhost, object);
            self.links.extend(templates.unlimited.iter().map(link));
            quota.admit(templates.limited.iter().map(link), &mut self.links);
        });
        self.cost += examined.await;
    }
}

/// The upstreams of one policy.
#[derive(Default)]
struct Templates {
    unlimited: Vec<LinkTemplate>,
    limited: Vec<LinkTemplate>,
}

impl Templates {
    /// Prepares at most `wanted` limited ones, because many policies may select many upstreams.
    fn new(definitions: &Definitions, policy: &Policy, wanted: usize) -> Self {
        let mut templates = Self::default();
        if wanted == 0 && is_limited(definitions.policy_author(policy)) {
            return templates;
        }
        for selected in definitions.select(policy) {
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

    /// Returns how many more links [`Self::admit`] would look at.
    fn wanted(&self) -> usize {
        (self.left).saturating_add(usize::from(self.first_excess.is_none()))
    }

    fn admit(
        &mut self,
        candidates: impl Iterator<Item = (LinkId, Link)>,
        links: &mut BTreeMap<LinkId, Link>,
    ) {
        for (id, link) in candidates.take(self.wanted()) {
            if self.left == 0 {
                self.first_excess = Some((id, link));
            } else {
                self.left -= 1;
                links.insert(id, link);
            }
        }
    }
}
