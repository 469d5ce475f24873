//! Formats counters and their rates as RabbitMQ does:
//! `"publish": 3, "publish_details": {"rate": 0.2}`.

use serde_json::{Map, Value, json};
use warren_node::{CountAndRate, MessageStats};

/// The delivery and get counters whose sum RabbitMQ calls `deliver_get`.
const DELIVERED: [&str; 4] = ["deliver", "deliver_no_ack", "get", "get_no_ack"];

/// Formats `message_stats`. As in RabbitMQ, counters for events that never occurred are omitted.
pub(crate) fn message_stats_json(stats: &MessageStats) -> Value {
    let mut fields = Map::new();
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
            "deliver_get": 5, "deliver_get_details": {"rate": 1.5},
        });
        assert_eq!(message_stats_json(&stats), expected);
        assert_eq!(message_stats_json(&MessageStats::new()), json!({}));
    }
}
