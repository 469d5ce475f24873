//! Describes the targets of a restore: their progress, and the settings under which they keep messages.

use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use warren_api_types::restore::{RestoreState, RestoreTarget, RestoreTargets, TargetRules};
use warren_backup::{QueueInfo, QueueKind};
use warren_model::QueueSettings;
use warren_model::command::QueueLocation;
use warren_model::queue_settings::Overflow;
use warren_node::Node;
use warren_node::restore::{LoadConflict, TargetState, upload_budget};
use warren_routing::{QueueView, Table, is_restored_copy};

/// The settings come from `preview`, if that has the queue.
pub(super) fn build(
    node: &Node,
    queues: &[QueueInfo],
    states: &[TargetState],
    preview: Option<&Table>,
) -> RestoreTargets {
    let upload_bytes = upload_budget(node.admin());
    let table = node.metadata().table().read();
    let row = |(queue, state): (&QueueInfo, &TargetState)| {
        let settings = (preview.into_iter().chain([&*table]))
            .find_map(|table| Some(table.queue_settings(&find(table, queue)?)))
            .unwrap_or_default();
        let of_vhost = (table.vhost_details(&queue.vhost))
            .and_then(|details| details.default_queue_type.as_deref());
        let mut defaults = of_vhost
            .into_iter()
            .chain([node.settings().default_queue_type]);
        RestoreTarget {
            ttl_ms: (settings.stream).map_or(settings.message_ttl_ms, |stream| stream.age_max_ms),
            rules: rules_of(&settings),
            needs_explicit_type: defaults.any(|kind| kind != "classic"),
            is_claimed_by_other: *state == TargetState::Conflict(LoadConflict::OtherRestore),
            is_copy: find(&table, queue).is_some_and(|view| is_restored_copy(view.arguments)),
            ..progress_of(*state)
        }
    };
    RestoreTargets {
        now_ms: node.now_ms(),
        feature_level: table.level().0.into(),
        upload_bytes,
        queues: queues.iter().zip(states).map(row).collect(),
    }
}

/// Adds the ready messages of the bounded queues, which appended messages could displace.
pub(super) async fn add_backlogs(
    node: &Node,
    queues: &[QueueInfo],
    targets: &mut [RestoreTarget],
) -> Result<(), Error> {
    let mut bounded = Vec::new();
    for (queue, target) in queues.iter().zip(targets) {
        if target.rules.length_max.or(target.rules.bytes_max).is_some()
            && let Some(view) = find(&node.metadata().table().read(), queue)
        {
            bounded.push((view.id, view.place, queue, target));
        }
    }
    if bounded.is_empty() {
        return Ok(());
    }
    let ids = bounded.iter().map(|(id, ..)| *id).collect();
    let all = node.admin().queue_counts(Some(ids), PEER_TIMEOUT).await;
    for (id, place, QueueInfo { vhost, name, .. }, target) in bounded {
        if matches!(place, QueueLocation::Shard(shard) if !all.has_leader(shard)) {
            return Err(Error::unavailable(format!(
                "the leader of '{name}' in vhost '{vhost}' did not report its length"
            )));
        }
        if let Some((counts, stats)) = all.queues.get(&id) {
            (target.ready, target.ready_bytes) = (counts.ready, stats.details().ready_bytes);
        }
    }
    Ok(())
}

fn find<'a>(table: &'a Table, queue: &QueueInfo) -> Option<QueueView<'a>> {
    match queue.kind {
        QueueKind::Queue | QueueKind::Stream(_) => table.queue(&queue.vhost, &queue.name),
        QueueKind::History => table.history_queue(&queue.vhost, &queue.name),
    }
}

fn progress_of(state: TargetState) -> RestoreTarget {
    let (state, next_position, messages, conflict) = match state {
        TargetState::Missing => (RestoreState::Missing, 0, 0, None),
        TargetState::Untouched => (RestoreState::Untouched, 0, 0, None),
        TargetState::Conflict(why) => (RestoreState::Untouched, 0, 0, Some(why.to_string())),
        TargetState::Loading {
            next_position,
            messages,
        } => (RestoreState::Loading, next_position, messages, None),
        TargetState::Loaded {
            next_position,
            messages,
        } => (RestoreState::Loaded, next_position, messages, None),
    };
    RestoreTarget {
        state,
        next_position,
        messages,
        conflict,
        ..RestoreTarget::default()
    }
}

fn rules_of(settings: &QueueSettings) -> TargetRules {
    let drops_head = settings.overflow == Overflow::DropHead;
    let bytes_max = (settings.stream).map_or(settings.bytes_max, |stream| stream.bytes_max);
    TargetRules {
        length_max: settings.length_max.filter(|_| drops_head),
        bytes_max: bytes_max.filter(|_| drops_head),
        segment_bytes: settings.stream.map(|stream| stream.segment_bytes),
        is_quorum: settings.quorum,
        priority_max: settings.priority_max,
        dead_letter_exchange: (settings.dead_letters.as_ref())
            .map(|target| String::from_utf8_lossy(&target.exchange).into_owned()),
        dead_letter_routing_key: (settings.dead_letters.as_ref()).and_then(|target| {
            Some(String::from_utf8_lossy(target.routing_key.as_ref()?).into_owned())
        }),
        is_inert: settings.is_inert,
    }
}
