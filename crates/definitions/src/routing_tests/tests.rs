use super::*;
use serde_json::json;

fn bind(source: &str, key: &str, queue: &str) -> Value {
    json!({"source": source, "routing_key": key, "destination": queue, "destination_type": "queue"})
}

fn run_own(file: &Map<String, Value>) -> Result<Report, Invalid> {
    run(file, entries(file, LIST)?, None)
}

fn shop(tests: Value) -> Map<String, Value> {
    let mut by_header = bind("amq.headers", "", "billing");
    by_header["arguments"] = json!({"x-match": "all", "tier": 1});
    let file = json!({
        "exchanges": [
            {"name": "orders", "type": "topic"},
            {"name": "amq.topic", "type": "topic"},
            {"name": "random", "type": "x-random"},
            {"name": "recent", "type": "x-recent-history"},
        ],
        "queues": [{"name": "billing"}, {"name": "rest", "arguments": {"x-queue-type": "undefined"}}],
        "bindings": [
            bind("orders", "*.paid", "billing"),
            bind("amq.fanout", "", "rest"),
            bind("random", "", "billing"),
            bind("random", "", "rest"),
            bind("recent", "", "rest"),
            bind("", "rest", "rest"),
            bind("orders", "#", "elsewhere"),
            by_header,
        ],
        "policies": [
            {"vhost": "source", "name": "ae", "pattern": "^orders$", "definition": {"alternate-exchange": "amq.fanout"}},
        ],
        "routing_tests": tests,
    });
    serde_json::from_value(file).unwrap()
}

#[test]
fn messages_are_routed_as_a_publish_would_be() {
    let file = shop(json!([
        {"exchange": "orders", "routing_key": "eu.paid", "headers": {}, "queues": ["billing"]},
        {"exchange": "orders", "routing_key": "eu.new", "queues": ["rest"]},
        {"exchange": "", "routing_key": "rest", "headers": {"BCC": ["billing"]}, "queues": ["rest", "billing"]},
        {"exchange": "amq.headers", "headers": {"tier": 1}, "queues": ["billing"]},
        {"exchange": "amq.headers", "headers": {"tier": "1"}, "queues": []},
        {"exchange": "random", "queues": ["billing", "rest"]},
        {"exchange": "recent", "queues": ["rest"]},
    ]));
    assert_eq!(check(&file, None), Ok(7));
    assert_eq!(check(&file, Some("shop")), Ok(7));
}

#[test]
fn failure_names_the_queues_and_has_the_route() {
    let file = shop(json!([
        {"exchange": "orders", "routing_key": "eu.new", "queues": ["billing"]},
        {"name": "typo", "exchange": "order", "queues": []},
    ]));
    let report = run_own(&file).unwrap();
    assert_eq!(
        Vec::from_iter(report.failures.iter().map(Failure::to_string)),
        [
            "routing_tests[0]: the message does not reach 'billing', and unexpectedly reaches 'rest'",
            "routing_tests[1] 'typo': the publish is refused: NOT_FOUND - no exchange 'order' in vhost '/'",
        ]
    );
    assert_eq!(report.failures[0].steps[1].exchange, "amq.fanout");
    assert_eq!(report.skipped_bindings.len(), 1);
    assert!(report.skipped_bindings[0].starts_with("bindings[6]: "));
    assert!(check(&file, None).is_err());
}

#[test]
fn check_stops_at_the_first_failure() {
    let file = shop(json!([{"exchange": "amq.fanout", "queues": []}, "malformed"]));
    assert_eq!(
        check(&file, None).unwrap_err().to_string(),
        "routing_tests[0]: the test failed: the message unexpectedly reaches 'rest'"
    );
}

#[test]
fn large_exchange_limits_the_number_of_explanations() {
    let test = json!({"exchange": "amq.direct", "queues": ["rest"]});
    let mut file = shop(vec![test; 51].into());
    let keys = 0..EXPLAINED_BINDINGS_MAX / 50;
    file["bindings"] = keys
        .map(|key| bind("amq.direct", &key.to_string(), "rest"))
        .collect();
    let failures = run_own(&file).unwrap().failures;
    assert_eq!(
        failures.iter().position(|failure| failure.steps.is_empty()),
        Some(50)
    );
}

#[test]
fn malformed_test_is_refused() {
    for test in [
        json!({"exchange": "amq.direct", "routingKey": "k", "queues": []}),
        json!({"exchange": "amq.direct", "routing_key": null, "queues": []}),
        json!({"exchange": "amq.direct", "queues": "billing"}),
        json!({"exchange": "amq.direct"}),
        json!({"queues": []}),
        json!("orders"),
    ] {
        let error = run_own(&shop(json!([test]))).unwrap_err().to_string();
        assert!(error.starts_with("routing_tests[0]: "), "{error}");
    }
}

#[test]
fn virtual_hosts_are_separate() {
    let file = json!({
        "queues": [{"vhost": "a", "name": "q"}, {"vhost": "b", "name": "other"}],
        "routing_tests": [
            {"exchange": "", "routing_key": "q", "queues": ["q"]},
            {"vhost": "b", "exchange": "", "routing_key": "q", "queues": []},
        ],
    });
    assert_eq!(check(file.as_object().unwrap(), Some("a")), Ok(2));
}
