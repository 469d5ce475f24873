//! Tests of the registry's index and totals.

use super::*;
use warren_model::QueueId;
use warren_session_host::MessageCounts;

fn register(registry: &Arc<Registry>, number: u64, vhost: &str, user: &str) -> Registration {
    let info = ConnectionInfo {
        number,
        name: format!("client {number}"),
        vhost: vhost.into(),
        user: user.into(),
        ..ConnectionInfo::default()
    };
    let origin = ConnectionOrigin {
        peer: "127.0.0.1:9".parse().unwrap(),
        local: None,
        tls: None,
    };
    registry.insert(info, &origin, mpsc::unbounded_channel().0, Arc::default())
}

fn numbers(entries: &[Arc<RegistryEntry>]) -> Vec<u64> {
    entries.iter().map(|entry| entry.info.number).collect()
}

#[test]
fn filters_select_only_their_connections() {
    let registry = Arc::<Registry>::default();
    let open = [(1, "a", "x"), (2, "a", "y"), (3, "b", "x")]
        .map(|(number, vhost, user)| register(&registry, number, vhost, user));
    let mut uses = Vec::from(
        [(3, 8), (2, 7), (2, 7)].map(|(number, id)| QueueUse::new(&registry, number, QueueId(id))),
    );
    let find = |filter| numbers(&registry.select(&filter, 0, usize::MAX));
    assert_eq!(find(ConnectionFilter::default()), [1, 2, 3]);
    assert_eq!(find(ConnectionFilter::named("client 2")), [2]);
    assert_eq!(find(ConnectionFilter::consuming_in(Some("a"))), [2]);
    assert_eq!(
        find(ConnectionFilter::using(&[QueueId(7), QueueId(8)])),
        [2, 3]
    );
    let mut of_user = ConnectionFilter::of_user("x");
    assert_eq!(numbers(&registry.select(&of_user, 0, 1)), [1]);
    assert_eq!(numbers(&registry.select(&of_user, 1, 1)), [3]);
    of_user.is_external_user = Some(true);
    assert!(find(of_user).is_empty());
    uses.pop();
    assert_eq!(find(ConnectionFilter::using(&[QueueId(7)])), [2]);
    uses.pop();
    assert!(find(ConnectionFilter::using(&[QueueId(7)])).is_empty());
    drop((open, uses));
    let state = registry.state.read();
    assert!(state.entries.is_empty() && state.index.is_empty() && state.traffic.is_empty());
}

#[test]
fn closed_connection_leaves_the_totals() {
    let registry = Arc::<Registry>::default();
    let gauges = ClientGauges {
        publishers: 1,
        consumers: 2,
        unacked: 3,
        unconfirmed: 4,
    };
    let [first, _second] = [1, 2].map(|number| {
        let mut connection = register(&registry, number, "a", "x");
        connection.report_traffic(ConnectionTraffic::new(
            &MessageCounts::default(),
            (number, 10 * number),
        ));
        connection.report_iteration(5, || gauges);
        connection
    });
    assert_eq!(registry.count(&ConnectionFilter::default()).channels, 10);
    drop(first);
    for filter in [ConnectionFilter::default(), ConnectionFilter::of_user("x")] {
        let counts = registry.count(&filter);
        assert_eq!((counts.connections, counts.channels), (1, 5));
    }
    assert_eq!(registry.gauges.lock()[0], gauges);
    let (_, received, sent) = registry.traffic_by_vhost().remove(0);
    assert_eq!((received.total, sent.total), (2, 20));
}

#[tokio::test]
async fn connection_with_many_channels_is_asked_for_gauges_only_after_activity() {
    let registry = Arc::<Registry>::default();
    let mut connection = register(&registry, 1, "a", "x");
    connection.report_iteration(1000, || panic!("visited all channels"));
    registry.gauges(Duration::ZERO).await;
    assert_eq!(registry.status_requests(), 1);
    connection.report_on_request(ClientGauges::default());
    connection.report_iteration(1000, ClientGauges::default);
    registry.gauges(Duration::ZERO).await;
    assert_eq!(registry.status_requests(), 1);
}

#[test]
fn outline_has_only_the_open_objects_of_its_connection() {
    let registry = Arc::<Registry>::default();
    let [first, second] = [1, 2].map(|number| {
        let objects = ListedObjects::new(&registry, number);
        for id in [0, u8::MAX] {
            objects.add_channel(id.into());
            objects.add_consumer(id.into(), ConsumerOutline::default());
            objects.add_publisher(id, "events".into());
        }
        objects
    });
    let _open = [1, 2].map(|number| register(&registry, number, "a", "x"));
    let counts = |number| {
        let outline = |detail| registry.outline(&registry.get(number).unwrap(), detail);
        let channels = outline(ConnectionDetail::Channels).channel_numbers;
        let clients = outline(ConnectionDetail::Consumers);
        [
            channels.len(),
            clients.consumers.len(),
            clients.publishers.len(),
        ]
    };
    second.remove_channel(0);
    second.remove_consumer(0);
    second.remove_publisher(0);
    assert_eq!([1, 2].map(counts), [[2; 3], [1; 3]]);
    drop(first);
    assert_eq!([1, 2].map(counts), [[0; 3], [1; 3]]);
}

#[test]
fn connection_with_stale_gauges_may_hold_deliveries() {
    let registry = Arc::<Registry>::default();
    let _open = [(1, 1, false), (2, 1, true), (3, 1000, false)].map(|(number, channels, holds)| {
        let mut connection = register(&registry, number, "a", "x");
        connection.report_iteration(channels, ClientGauges::default);
        connection.report_deliveries(|| holds);
        connection
    });
    let filter = ConnectionFilter {
        holds_deliveries: true,
        ..ConnectionFilter::default()
    };
    assert_eq!(numbers(&registry.select(&filter, 0, usize::MAX)), [2, 3]);
}

#[test]
fn connection_names_match_rabbitmq() {
    let origin = |peer: &str, local: Option<&str>| ConnectionOrigin {
        peer: peer.parse().unwrap(),
        local: local.map(|local| local.parse().unwrap()),
        tls: None,
    };
    assert_eq!(
        name(
            "a",
            7,
            &origin("[::ffff:192.0.2.1]:4000", Some("127.0.0.1:5672"))
        ),
        "192.0.2.1:4000 -> 127.0.0.1:5672"
    );
    assert_eq!(
        name("a", 7, &origin("[::1]:9", Some("[::1]:1"))),
        "[::1]:9 -> [::1]:1"
    );
    assert_eq!(
        name("a", 7, &origin("127.0.0.1:9", None)),
        "127.0.0.1:9 (direct) a.7"
    );
}
