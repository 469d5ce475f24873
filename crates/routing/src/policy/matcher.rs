//! A copy of a virtual host's policies, for matching many objects without locking the table.

use super::{CompiledPolicy, PoliciesByName, PolicyTarget, select_policy};
use crate::table::Table;
use warren_model::Refusal;
use warren_model::command::Policy;

/// Selects the policy of an exchange or queue as the table did when the copy was made. It has no
/// operator policies.
#[derive(Debug)]
pub struct PolicyMatcher {
    policies: PoliciesByName,
}

impl Table {
    /// Copies the policies of a virtual host. There are none if it does not exist.
    pub fn policy_matcher(&self, vhost: &str) -> PolicyMatcher {
        let of_vhost = |number| self.vhosts[number].policies.user.clone();
        PolicyMatcher {
            policies: self.find_vhost(vhost).map(of_vhost).unwrap_or_default(),
        }
    }
}

impl PolicyMatcher {
    /// Adds or replaces a policy in this copy.
    ///
    /// # Errors
    /// Fails if the policy's pattern is invalid.
    pub fn put(&mut self, policy: Policy) -> Result<(), Refusal> {
        let name = policy.name.clone();
        let compiled = CompiledPolicy::new(policy)?;
        self.policies.insert(name, compiled);
        Ok(())
    }

    /// Removes a policy from this copy.
    pub fn remove(&mut self, name: &str) {
        self.policies.remove(name);
    }

    /// Returns the policy of an exchange. The default exchange has none.
    pub fn of_exchange(&self, name: &str) -> Option<&Policy> {
        select_policy(&self.policies, PolicyTarget::Exchange(name)).filter(|_| !name.is_empty())
    }

    /// Returns the policy of a queue of this type.
    pub fn of_queue(&self, name: &str, kind: &str) -> Option<&Policy> {
        select_policy(&self.policies, PolicyTarget::Queue(name, kind))
    }
}
