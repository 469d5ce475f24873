//! Tests the number of datagrams that an idle cluster sends.

use super::*;

fn idle_datagrams_per_second(seed: u64) -> u64 {
    const MEASURED_SECONDS: u64 = 3;
    let options = Options {
        workloads: Vec::new(),
        ..Options::bench(seed, Duration::ZERO)
    };
    let certificates = Certificates::generate(options.hosts()).unwrap();
    let timeline = Timeline::new(Detail::Last);
    let mut run = Run::new(&options, &certificates, &timeline, &Arc::default());
    let mut sent_until = |seconds| {
        while run.sim.elapsed() < Duration::from_secs(seconds) {
            run.step().unwrap();
        }
        assert!(run.oracle.all_route(options.nodes));
        run.cluster.datagrams_sent()
    };
    // By then the elections have ended, and every node leads its shards.
    let settled = 5;
    let before = sent_until(settled);
    let sent = sent_until(settled + MEASURED_SECONDS) - before;
    (0..options.hosts()).for_each(|node| run.oracle.node_down(node));
    sent / MEASURED_SECONDS
}

#[test]
fn idle_nodes_exchange_four_datagrams_per_pair_and_heartbeat() {
    // That makes 200 per second, and other traffic such as comparing the clocks adds about 25.
    // Separate exchanges for the metadata group would add 55, and one per direction another 90.
    let sent = idle_datagrams_per_second(1);
    assert!((190..=255).contains(&sent), "{sent} datagrams per second");
}
