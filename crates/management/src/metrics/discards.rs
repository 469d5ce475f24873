//! The counters of the messages that this node's queues have discarded or dead-lettered.

use crate::exposition::Exposition;
use warren_model::queue_settings::DeadLetterStrategy;
use warren_node::Node;
use warren_queue::delivery_state::DeathReason;
use warren_queue::discard::{DeadLetterMode, DiscardReason};

pub(super) const DISCARDED: &str = "warren_queue_messages_discarded_total";
pub(super) const DISCARDED_HELP: &str = "Messages that were dropped, by reason";

/// The values of RabbitMQ's label `dead_letter_strategy`.
const STRATEGIES: [(Option<DeadLetterStrategy>, &str); 3] = [
    (None, "disabled"),
    (Some(DeadLetterStrategy::AtMostOnce), "at_most_once"),
    (Some(DeadLetterStrategy::AtLeastOnce), "at_least_once"),
];

pub(super) fn write(out: &mut Exposition, node: &Node) {
    let counts = node.counters().removals();
    out.family(DISCARDED, "counter", DISCARDED_HELP);
    for reason in DiscardReason::ALL {
        out.sample(
            DISCARDED,
            &[("reason", reason.name())],
            counts.discarded()[reason],
        );
    }
    for reason in DeathReason::ALL {
        let help = match reason {
            DeathReason::Rejected => "Messages that were rejected without being requeued",
            DeathReason::Expired => "Messages whose TTL expired",
            DeathReason::Maxlen => "Messages that exceeded a length limit",
            DeathReason::DeliveryLimit => "Messages that exceeded the delivery limit",
        };
        write_dead_lettered(out, reason.name(), help, |mode| {
            Some(counts.deaths(mode, reason))
        });
    }
    let help = "Dead letters that their targets have confirmed";
    write_dead_lettered(out, "confirmed", help, |mode| {
        mode.strategy.map(|_| counts.confirmed(mode))
    });
}

/// Writes one of RabbitMQ's counters of dead letters, for each queue type and strategy that has a value.
fn write_dead_lettered(
    out: &mut Exposition,
    event: &str,
    help: &str,
    value: impl Fn(DeadLetterMode) -> Option<u64>,
) {
    let name = format!("rabbitmq_global_messages_dead_lettered_{event}_total");
    out.family(&name, "counter", help);
    for (is_quorum, queue_type) in [
        (false, "rabbit_classic_queue"),
        (true, "rabbit_quorum_queue"),
    ] {
        for (strategy, label) in STRATEGIES {
            if let Some(value) = value(DeadLetterMode {
                is_quorum,
                strategy,
            }) {
                let labels = [("queue_type", queue_type), ("dead_letter_strategy", label)];
                out.sample(&name, &labels, value);
            }
        }
    }
}
