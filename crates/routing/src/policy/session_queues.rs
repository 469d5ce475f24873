//! The settings that the queues of MQTT sessions have without any argument. Their arguments stay those
//! that RabbitMQ gives them, so that imported queues are equivalent.

use super::queue_settings::configured_settings;
use warren_model::mqtt::queues::{PUBLISH_ID_HEADER, QOS0_BYTES_MAX, QOS0_MESSAGES_MAX, QueueKind};
use warren_model::queue_settings::{Deduplication, Overflow};
use warren_model::{FeatureLevel, QueueSettings};

/// How long a queue recognizes a QoS 2 publish that its client repeats after a node has crashed.
const PUBLISH_ID_TTL_MS: u64 = 10 * 60 * 1000;

/// Returns whether a queue that is not a stream holds an MQTT session.
pub(super) fn is_session_queue(name: &str) -> bool {
    matches!(QueueKind::of(name), Some(QueueKind::Qos0 | QueueKind::Qos1))
}

/// Removes the default delivery limit of a session's or a group's quorum queue. Each broken connection
/// counts as a failed delivery, which says nothing about the message.
pub(super) fn remove_default_delivery_limit(
    settings: &mut QueueSettings,
    (name, kind): (&str, &str),
    (arguments, policies): (&[u8], &[u8]),
    level: FeatureLevel,
) {
    settings.delivery_limit.take_if(|_| {
        level >= FeatureLevel::SAFE_DEFAULTS
            && QueueKind::of(name).is_some()
            && configured_settings(kind, arguments, policies)
                .all(|(key, ..)| key != "delivery-limit")
    });
}

/// Adds the implicit settings, if the queue holds an MQTT session.
pub(super) fn add_implicit_settings(
    settings: &mut QueueSettings,
    (name, is_exclusive): (&str, bool),
    level: FeatureLevel,
) {
    if settings.stream.is_some() || !is_session_queue(name) {
        return;
    }
    if settings.deduplication.is_none() {
        settings.deduplication_header = Some(PUBLISH_ID_HEADER.into());
        settings.deduplication = Some(Deduplication {
            ttl_ms: Some(PUBLISH_ID_TTL_MS),
            keys_max: Deduplication::DEFAULT_KEYS,
        });
    }
    // A resumed session must wait until its predecessor's messages have been requeued.
    settings.single_active_consumer |= !is_exclusive;
    if level >= FeatureLevel::SAFE_DEFAULTS && QueueKind::of(name) == Some(QueueKind::Qos0) {
        // A subscriber that was promised no delivery must neither stop publishers nor fill the disk.
        settings.overflow = Overflow::DropHead;
        if settings.length_max.or(settings.bytes_max).is_none() {
            settings.length_max = Some(QOS0_MESSAGES_MAX.into());
            settings.bytes_max = Some(QOS0_BYTES_MAX.into());
        }
    }
}
