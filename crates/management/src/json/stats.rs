//! Formats counters and their rates as RabbitMQ does:
//! `"publish": 3, "publish_details": {"rate": 0.2}`.

use serde_json::{Map, Value, json};
use warren_node::{CountAndRate, MessageStats};

/// The delivery and get counters whose sum RabbitMQ calls `deliver_get`.
const DELIVERED: [&str; 4] = ["deliver", "deliver_no_ack", "get", "get_no_ack"];
/// The counters of consuming.
const CONSUMING: &[&str] = &[
    "deliver",
    "deliver_no_ack",
    "deliver_get",
    "get",
    "get_no_ack",
    "get_empty",
    "redeliver",
    "ack",
];
/// The counters of publishing. Queues count only the first.
const PUBLISHING: &[&str] = &["publish", "confirm", "return_unroutable", "drop_unroutable"];

/// Formats counters that were measured at queues or exchanges.
pub(crate) fn message_stats_json(stats: &MessageStats) -> Value {
    grouped_stats_json(stats, &[CONSUMING])
}

/// Formats counters that include those measured at channels.
pub(crate) fn channel_stats_json(stats: &MessageStats) -> Value {
    grouped_stats_json(stats, &[CONSUMING, PUBLISHING])
}

/// As in RabbitMQ, all counters of a group appear once one of them is non-zero, and other counters
/// of events that never occurred are omitted.
fn grouped_stats_json(stats: &MessageStats, groups: &[&[&str]]) -> Value {
    let mut fields = Map::new();
    for group in groups {
        if group.iter().any(|name| stats.contains_key(*name)) {
            for name in *group {
                put_counter(
                    &mut fields,
                    name,
                    CountAndRate {
                        total: 0,
                        rate: 0.0,
                    },
                );
            }
        }
    }
    for (name, rated) in stats {
        put_counter(&mut fields, name, *rated);
    }
    if let Some(sum) = sum_deliveries(stats) {
        put_counter(&mut fields, "deliver_get", sum);
    }
    Value::Object(fields)
}

fn sum_deliveries(stats: &MessageStats) -> Option<CountAndRate> {
    let parts = DELIVERED.iter().filter_map(|name| stats.get(*name));
    parts.copied().reduce(|a, b| CountAndRate {
        total: a.total + b.total,
        rate: a.rate + b.rate,
    })
}

/// Inserts a counter and its rate.
pub(crate) fn put_counter(fields: &mut Map<String, Value>, name: &str, rated: CountAndRate) {
    fields.insert(name.to_owned(), json!(rated.total));
    fields.insert(format!("{name}_details"), json!({"rate": rated.rate}));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deliver_get_sums_deliveries_and_gets() {
        let rated = |total, rate| CountAndRate { total, rate };
        let stats = MessageStats::from([
            ("ack".to_owned(), rated(1, 0.0)),
            ("deliver".to_owned(), rated(2, 0.5)),
            ("get_no_ack".to_owned(), rated(3, 1.0)),
        ]);
        let expected = json!({
            "ack": 1, "ack_details": {"rate": 0.0},
            "deliver": 2, "deliver_details": {"rate": 0.5},
            "get_no_ack": 3, "get_no_ack_details": {"rate": 1.0},
            "deliver_no_ack": 0, "deliver_no_ack_details": {"rate": 0.0},
            "get": 0, "get_details": {"rate": 0.0},
            "get_empty": 0, "get_empty_details": {"rate": 0.0},
            "redeliver": 0, "redeliver_details": {"rate": 0.0},
            "deliver_get": 5, "deliver_get_details": {"rate": 1.5},
        });
        assert_eq!(message_stats_json(&stats), expected);
        assert_eq!(message_stats_json(&MessageStats::new()), json!({}));
    }
}
