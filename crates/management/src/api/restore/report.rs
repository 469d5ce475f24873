//! Describes the targets of a restore: their progress, and the settings under which they keep messages.

use warren_api_types::restore::{RestoreState, RestoreTarget, RestoreTargets, VhostBytes};
use warren_backup::{QueueInfo, QueueKind};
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
        let settings = preview
            .into_iter()
            .chain([&*table])
            .find_map(|table| Some(table.queue_settings(&find(table, queue)?)))
            .unwrap_or_default();
        let of_vhost = table
            .vhost_details(&queue.vhost)
            .and_then(|details| details.default_queue_type.as_deref());
        let mut defaults = of_vhost
            .into_iter()
            .chain([node.settings().default_queue_type]);
        RestoreTarget {
            ttl_ms: settings
                .stream
                .map_or(settings.message_ttl_ms, |stream| stream.age_max_ms),
            length_max: settings.length_max,
            bytes_max: settings
                .stream
                .map_or(settings.bytes_max, |stream| stream.bytes_max),
            has_dead_letter_exchange: settings.dead_letters.is_some(),
            needs_explicit_type: defaults.any(|kind| kind != "classic"),
            is_claimed_by_other: *state == TargetState::Conflict(LoadConflict::OtherRestore),
            is_copy: find(&table, queue).is_some_and(|view| is_restored_copy(view.arguments)),
            vhost_bytes: vhost_bytes(node, &table, &queue.vhost),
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

/// Returns the usage of a virtual host with `max-bytes`, or of one that would get it by default.
fn vhost_bytes(node: &Node, table: &Table, vhost: &str) -> Option<VhostBytes> {
    if table.vhost_exists(vhost) {
        let usage = node.alarms().vhost_usage(vhost)?;
        let (bytes, limit) = (usage.bytes, usage.limit);
        return Some(VhostBytes { bytes, limit });
    }
    let defaults = table.default_limits_for(vhost)?;
    let limit = *defaults.get(&warren_model::command::VhostLimit::MaxBytes)?;
    let limit = limit.try_into().ok()?;
    Some(VhostBytes { bytes: 0, limit })
}

fn find<'a>(table: &'a Table, queue: &QueueInfo) -> Option<QueueView<'a>> {
    match queue.kind {
        QueueKind::Queue | QueueKind::Stream(_) => table.queue(&queue.vhost, &queue.name),
        QueueKind::Retained => table.store_queue(&queue.vhost, warren_model::mqtt::Store::Retained),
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
