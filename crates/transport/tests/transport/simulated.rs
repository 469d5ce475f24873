//! Tests of partitions, repairs and crashes on turmoil's simulated network.

use crate::common::{Ca, RecordingHandler, text};
use std::{
    net::{IpAddr, Ipv4Addr},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep};
use turmoil::net::UdpSocket;
use warren_transport::{
    Config, Frame, Hello, Incarnation, NodeId, PeerAddress, RequestError, SimNetwork, Tls,
    TrafficClass, Transport,
};

const PORT: u16 = 25_672;
const LONG_TIMEOUT: Duration = Duration::from_secs(30);

fn config(tls: Tls, name: &str, id: u64, incarnation: u64) -> Config {
    let hello = Hello {
        cluster: Some(1),
        node: NodeId(id),
        name: name.into(),
        incarnation: Incarnation(incarnation),
        address: format!("{name}:{PORT}"),
        version: 1,
        level: warren_model::FeatureLevel::NEWEST,
    };
    let peers = ["a", "b"]
        .map(|name| PeerAddress {
            name: name.into(),
            address: format!("{name}:{PORT}"),
        })
        .to_vec();
    let mut config = Config::new(
        (IpAddr::V4(Ipv4Addr::UNSPECIFIED), PORT).into(),
        hello,
        tls,
        peers,
    );
    config.rng_seed = Some([id as u8; 32]);
    config
}

fn simulation(seed: u64) -> turmoil::Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(seed)
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(Duration::from_millis(5))
        .udp_capacity(4_096)
        .simulation_duration(Duration::from_secs(120))
        .build()
}

async fn until(description: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + LONG_TIMEOUT;
    while !condition() {
        assert!(
            Instant::now() < deadline,
            "timed out waiting until {description}"
        );
        sleep(Duration::from_millis(10)).await;
    }
}

#[test]
fn link_survives_only_partitions_shorter_than_idle_timeout() {
    let ca = Ca::new();
    let (tls_a, tls_b) = (ca.tls("a"), ca.tls("b"));
    let mut sim = simulation(11);
    sim.host("a", move || {
        let tls = tls_a.clone();
        async move {
            let _transport = Transport::start(
                config(tls, "a", 1, 1),
                Arc::new(SimNetwork),
                Arc::new(RecordingHandler::default()),
            )
            .await?;
            std::future::pending().await
        }
    });
    sim.client("b", async move {
        let log = Arc::new(RecordingHandler::default());
        let transport =
            Transport::start(config(tls_b, "b", 2, 1), Arc::new(SimNetwork), log.clone()).await?;
        let a = NodeId(1);
        until("the link is up", || log.ups() == 1).await;
        let bulk = Frame::new("echo", vec![5u8; 300_000]);
        assert_eq!(
            transport
                .request(a, TrafficClass::Publish, bulk.clone(), LONG_TIMEOUT)
                .await,
            Ok(bulk)
        );

        turmoil::partition("a", "b");
        let (reply, ()) = tokio::join!(
            transport.request(a, TrafficClass::Raft, text("echo"), LONG_TIMEOUT),
            async {
                sleep(Duration::from_millis(800)).await;
                turmoil::repair("a", "b");
            }
        );
        assert_eq!((reply, log.downs()), (Ok(text("echo")), 0));

        turmoil::partition("a", "b");
        let cut = Instant::now();
        assert_eq!(
            transport
                .request(a, TrafficClass::Raft, text("echo"), LONG_TIMEOUT)
                .await,
            Err(RequestError::LinkLost)
        );
        let noticed = cut.elapsed();
        assert!(
            noticed >= Duration::from_millis(1_200) && noticed < Duration::from_secs(3),
            "{noticed:?}"
        );
        assert_eq!(
            transport
                .request(a, TrafficClass::Raft, text("echo"), LONG_TIMEOUT)
                .await,
            Err(RequestError::Unreachable)
        );
        sleep(Duration::from_secs(8)).await;
        turmoil::repair("a", "b");
        let repaired = Instant::now();
        until("the link is back", || log.ups() == 2).await;
        assert!(
            repaired.elapsed() < Duration::from_secs(3),
            "{:?}",
            repaired.elapsed()
        );
        assert_eq!(
            transport
                .request(a, TrafficClass::Raft, text("echo"), LONG_TIMEOUT)
                .await,
            Ok(text("echo"))
        );
        Ok(())
    });
    sim.run().unwrap();
}

#[test]
fn crashed_node_reconnects_after_restart() {
    let ca = Ca::new();
    let (tls_a, tls_b) = (ca.tls("a"), ca.tls("b"));
    let mut sim = simulation(12);
    let starts = Arc::new(std::sync::atomic::AtomicU64::new(0));
    sim.host("a", move || {
        let tls = tls_a.clone();
        let incarnation = starts.fetch_add(1, Ordering::Relaxed) + 1;
        async move {
            let _transport = Transport::start(
                config(tls, "a", 1, incarnation),
                Arc::new(SimNetwork),
                Arc::new(RecordingHandler::default()),
            )
            .await?;
            std::future::pending().await
        }
    });
    let log = Arc::new(RecordingHandler::default());
    let log_b = log.clone();
    sim.client("b", async move {
        let transport = Transport::start(
            config(tls_b, "b", 2, 1),
            Arc::new(SimNetwork),
            log_b.clone(),
        )
        .await?;
        until("the second incarnation is linked", || {
            transport
                .links()
                .iter()
                .any(|l| l.hello.incarnation == Incarnation(2))
        })
        .await;
        assert_eq!((log_b.ups(), log_b.downs()), (2, 1));
        assert_eq!(
            transport
                .request(NodeId(1), TrafficClass::Control, text("echo"), LONG_TIMEOUT)
                .await,
            Ok(text("echo"))
        );
        Ok(())
    });
    while log.ups() == 0 {
        assert!(!sim.step().unwrap(), "b must not be done yet");
    }
    sim.crash("a");
    for _ in 0..700 {
        sim.step().unwrap();
    }
    sim.bounce("a");
    sim.run().unwrap();
}

/// Runs a simulation with faults and returns the timestamped events at node b.
fn history(seed: u64, tls_a: Tls, tls_b: Tls) -> Vec<String> {
    let mut sim = simulation(seed);
    let history: Arc<parking_lot::Mutex<Vec<String>>> = Arc::default();
    sim.host("a", move || {
        let tls = tls_a.clone();
        async move {
            let _transport = Transport::start(
                config(tls, "a", 1, 1),
                Arc::new(SimNetwork),
                Arc::new(RecordingHandler::default()),
            )
            .await?;
            std::future::pending().await
        }
    });
    let notes = history.clone();
    sim.client("b", async move {
        let log = Arc::new(RecordingHandler::default());
        let transport =
            Transport::start(config(tls_b, "b", 2, 1), Arc::new(SimNetwork), log.clone()).await?;
        for n in 0..60 {
            match n {
                20 => turmoil::partition("a", "b"),
                40 => turmoil::repair("a", "b"),
                _ => {}
            }
            let frame = Frame::new("echo", vec![0u8; 40_000]);
            let outcome = transport
                .request(
                    NodeId(1),
                    TrafficClass::ALL[n % TrafficClass::ALL.len()],
                    frame,
                    Duration::from_millis(700),
                )
                .await;
            notes.lock().push(format!(
                "{:?} {:?} {:?}",
                turmoil::sim_elapsed().unwrap(),
                outcome.map(|f| f.bulk.len()),
                log.events.lock()
            ));
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    });
    sim.run().unwrap();
    let history = history.lock();
    history.clone()
}

#[test]
fn simulation_is_deterministic_per_seed() {
    let ca = Ca::new();
    let (tls_a, tls_b) = (ca.tls("a"), ca.tls("b"));
    let run = |seed| history(seed, tls_a.clone(), tls_b.clone());
    let first = run(5);
    assert!(
        first.last().unwrap().contains("Down"),
        "the partition must have closed the link"
    );
    assert_eq!(first, run(5));
    assert_ne!(first, run(6));
}

/// Receives numbered datagrams, and counts those that QUIC's default threshold of three packets
/// would declare lost.
async fn count_overtaken(socket: UdpSocket, overtaken: &AtomicU32) -> turmoil::Result {
    let (mut bytes, mut newest) = ([0; 4], 0);
    loop {
        socket.recv_from(&mut bytes).await?;
        let number = u32::from_be_bytes(bytes);
        overtaken.fetch_add(u32::from(number + 3 <= newest), Ordering::Relaxed);
        newest = number.max(newest);
    }
}

/// False losses would keep the congestion window at its minimum, and starve the link.
#[test]
fn packets_reordered_by_jitter_are_rarely_declared_lost() {
    const PACKETS: u32 = 2_000;
    const PROBE: (IpAddr, u16) = (IpAddr::V4(Ipv4Addr::UNSPECIFIED), 9_000);
    let ca = Ca::new();
    let (tls_a, tls_b) = (ca.tls("a"), ca.tls("b"));
    let mut sim = turmoil::Builder::new()
        .rng_seed(13)
        .min_message_latency(Duration::from_millis(2))
        .max_message_latency(Duration::from_millis(12))
        .udp_capacity(4_096)
        .simulation_duration(LONG_TIMEOUT * 2)
        .build();
    let received = Arc::new(RecordingHandler::default());
    let overtaken = Arc::new(AtomicU32::new(0));
    let (log_a, overtaken_a) = (received.clone(), overtaken.clone());
    sim.host("a", move || {
        let (tls, log, overtaken) = (tls_a.clone(), log_a.clone(), overtaken_a.clone());
        async move {
            let _transport =
                Transport::start(config(tls, "a", 1, 1), Arc::new(SimNetwork), log).await?;
            count_overtaken(UdpSocket::bind(PROBE).await?, &overtaken).await
        }
    });
    sim.client("b", async move {
        let log = Arc::new(RecordingHandler::default());
        let transport =
            Transport::start(config(tls_b, "b", 2, 1), Arc::new(SimNetwork), log.clone()).await?;
        until("the link is up", || log.ups() == 1).await;
        // Plain datagrams at the same pace show how much the network reorders.
        let probe = UdpSocket::bind(PROBE).await?;
        for number in 0..PACKETS {
            transport
                .send(NodeId(1), TrafficClass::Publish, text("x"))
                .unwrap();
            probe.send_to(&number.to_be_bytes(), ("a", PROBE.1)).await?;
            sleep(Duration::from_millis(1)).await;
        }
        let have_arrived = || received.messages().len() == PACKETS as usize;
        until("all messages have arrived", have_arrived).await;
        let overtaken = overtaken.load(Ordering::Relaxed);
        assert!(overtaken > PACKETS / 20, "{overtaken} were overtaken");
        let lost = transport.links()[0].lost_packets;
        assert!(
            lost < u64::from(overtaken),
            "{lost} were declared lost, and {overtaken} were overtaken"
        );
        Ok(())
    });
    sim.run().unwrap();
}
