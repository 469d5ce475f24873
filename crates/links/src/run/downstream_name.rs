//! The name by which an upstream's queues refer to this cluster.
//!
//! Two clusters that use one name share a queue, and each gets a part of its messages. A cluster
//! whose name changes abandons its queues. The first link of an upstream therefore chooses the
//! name, and stores it for as long as the upstream exists.

use super::Task;
use crate::client::{Connection, short};
use crate::plan::LinkId;
use crate::status::{End, Failure};
use warren_amqp091::ShortStr;
use warren_model::link::ProgressChange;

pub(super) struct DownstreamName {
    /// `None` if no link of the upstream has declared a queue yet.
    name: Option<String>,
    is_stored: bool,
}

impl DownstreamName {
    pub(super) fn read(task: &Task) -> Self {
        let stored = task.stored(|progress| progress.downstream_name.clone());
        let is_new = task.stored(|progress| progress.first_revision).is_some();
        Self {
            is_stored: stored.is_some(),
            // Earlier releases used the cluster's name, even if it was the default.
            name: stored.or_else(|| (!is_new).then(|| task.host.cluster_name())),
        }
    }

    pub(super) fn known(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns the name. If there is none yet, chooses and stores one.
    pub(super) async fn choose(
        &mut self,
        task: &Task,
        upstream: &mut Connection,
        upstream_vhost: &str,
    ) -> Result<String, Failure> {
        if self.name.is_none() {
            *self = Self::read(task);
        }
        let failed = |cause: &str| {
            End::Source.failure(format_args!(
                "failed to store the name of the link's queue: {cause}"
            ))
        };
        if self.name.is_none() {
            // A name that the operator has set is kept if possible, so that a cluster which replaces
            // another takes over its queues.
            let (mut name, id) = task.host.announced_identity();
            let queue = queue_name(&task.id, &name, upstream_vhost);
            let counts = upstream.queue_counts(short(&queue)).await?;
            if counts.is_some_and(|counts| counts.consumers > 0) {
                name = format!("{name}-{id}");
            }
            let stored = task.store(ProgressChange::DownstreamName(name)).await;
            stored.map_err(|refusal| failed(&refusal.text))?;
            // Another link may have stored its choice first.
            let name = task.stored(|progress| progress.downstream_name.clone());
            (self.is_stored, self.name) = (name.is_some(), name);
        }
        self.name
            .clone()
            .ok_or_else(|| failed("the upstream was deleted"))
    }

    /// Stores the name that an earlier release has used.
    pub(super) fn store_in_background(&mut self, task: &Task) {
        if !self.is_stored
            && let Some(name) = self.name.clone()
        {
            // After a failure, the link's next task tries again.
            self.is_stored = true;
            tokio::spawn(task.store(ProgressChange::DownstreamName(name)));
        }
    }
}

/// Returns the name of a link's queue, which leaves room for a suffix.
pub(super) fn queue_name(id: &LinkId, cluster: &str, upstream_vhost: &str) -> String {
    let mut name = format!("federation: {} -> {cluster}", id.upstream_name);
    if id.vhost != upstream_vhost {
        name += &format!(":{}:{}", id.vhost, id.name);
    } else if id.name != id.upstream_name {
        name += &format!(":{}", id.name);
    }
    if name.len() > ShortStr::MAX - 2 {
        let hash = blake3::hash(name.as_bytes()).to_hex();
        name.truncate(name.floor_char_boundary(200));
        name += &hash[..32];
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::LinkKind;

    #[test]
    fn queue_name_follows_rabbitmq_and_fits_a_suffix() {
        let name = |local: &str, upstream_vhost| {
            let id = LinkId {
                kind: LinkKind::Exchange,
                upstream_name: "x".into(),
                ..LinkId::shovel("/", local)
            };
            queue_name(&id, "blue", upstream_vhost)
        };
        assert_eq!(name("x", "/"), "federation: x -> blue");
        assert_eq!(name("y", "/"), "federation: x -> blue:y");
        assert_eq!(name("x", "shop"), "federation: x -> blue:/:x");
        let long = ["a", "b"].map(|last| name(&("é".repeat(127) + last), "/"));
        assert!(long[0] != long[1] && long[0].len() <= 253, "{long:?}");
    }
}
