//! Compares the measured round-trip times with `cluster.round_trip_max_ms`, warns of slow links, and
//! reports a node whose links are too slow for it to lead a shard. The same samples show packet loss.

use super::Cluster;
use super::packet_loss::LossMeter;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use warren_consensus::HeartbeatSchedule;
use warren_model::NodeId;
use warren_transport::{PeerConnectionInfo, RoundTripMax, Timing};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// A link is judged by the fastest of this many samples, because QUIC's estimate also rises while
/// either process is busy or paused.
const SAMPLES: usize = 5;

/// The recent round-trip times of one link.
#[derive(Default)]
struct Samples {
    recent: [Duration; SAMPLES],
    has_warned: bool,
}

impl Samples {
    /// Adds a sample and returns the fastest recent one, which is zero until there are enough.
    fn add(&mut self, sample: Duration) -> Duration {
        self.recent.rotate_right(1);
        self.recent[0] = sample;
        self.recent.into_iter().min().unwrap_or_default()
    }
}

/// Samples the links until the node stops.
pub async fn watch_round_trips(cluster: Weak<Cluster>, schedule: Arc<HeartbeatSchedule>) {
    let mut peers: BTreeMap<String, Samples> = BTreeMap::new();
    let mut meters = BTreeMap::new();
    loop {
        schedule.sleep_aligned(SAMPLE_INTERVAL).await;
        let Some(cluster) = cluster.upgrade() else {
            return;
        };
        let limit = cluster.settings().round_trip_max;
        let links = cluster.links();
        measure_loss(&cluster, &links, &mut meters);
        peers.retain(|peer, _| links.iter().any(|link| link.hello.name == *peer));
        let mut measured = Vec::new();
        for link in links {
            let peer = link.hello.name;
            let samples = peers.entry(peer.clone()).or_default();
            let round_trip = samples.add(link.rtt);
            if round_trip > limit.duration() && !samples.has_warned {
                tracing::warn!(
                    peer,
                    round_trip_ms = round_trip.as_millis(),
                    limit_ms = limit.duration().as_millis(),
                    "the round-trip time to a peer exceeds cluster.round_trip_max_ms, which can cause elections; raise that setting on all nodes"
                );
                samples.has_warned = true;
            }
            samples.has_warned &= round_trip > limit.duration() / 2;
            measured.push((peer, round_trip));
        }
        let members = cluster.metadata().table().read().nodes().count();
        *cluster.network_failure.write() = failure(limit, members, &measured);
    }
}

/// Updates [`Cluster::packet_loss`], and logs its changes.
fn measure_loss(
    cluster: &Cluster,
    links: &[PeerConnectionInfo],
    meters: &mut BTreeMap<NodeId, LossMeter>,
) {
    meters.retain(|node, _| cluster.metadata().table().read().node(*node).is_some());
    let (before, mut lossy) = (cluster.packet_loss.read().clone(), BTreeMap::new());
    for link in links {
        let (node, peer) = (link.hello.node, &link.hello.name);
        let meter = meters.entry(node).or_default();
        let loss = meter.update(link.link, link.sent_packets, link.lost_packets);
        match (before.contains_key(&node), loss) {
            (false, Some(loss_percent)) => tracing::warn!(
                peer,
                loss_percent,
                "packets to a peer are being lost, which limits throughput; check the network between the nodes"
            ),
            (true, None) => tracing::info!(peer, "the packet loss has ended"),
            (false, None) | (true, Some(_)) => {}
        }
        lossy.extend(loss.map(|percent| (node, percent)));
    }
    *cluster.packet_loss.write() = lossy;
}

/// Describes the failure if the peers that are too slow leave this node without a majority.
fn failure(limit: RoundTripMax, members: usize, measured: &[(String, Duration)]) -> Option<String> {
    let slow: Vec<String> = measured
        .iter()
        .filter(|(_, round_trip)| *round_trip > Timing::new(limit).usable_round_trip)
        .map(|(peer, round_trip)| format!("{} ms to {peer}", round_trip.as_millis()))
        .collect();
    let usable = 1 + measured.len() - slow.len();
    (!slow.is_empty() && usable * 2 <= members).then(|| {
        format!(
            "the round-trip time is {}, but the timers allow for {limit}; check whether the network is saturated, or raise cluster.round_trip_max_ms on all nodes",
            slow.join(" and ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sustained_round_trips_count() {
        let (mut samples, slow) = (Samples::default(), Duration::from_millis(200));
        let judged = [slow; SAMPLES].map(|sample| samples.add(sample).as_millis());
        assert_eq!(judged, [0, 0, 0, 0, 200]);
        assert_eq!(samples.add(slow / 100), slow / 100);
    }

    #[test]
    fn node_fails_only_without_a_fast_majority() {
        let fails = |members, round_trips_ms: &[u64]| {
            let measure = |ms: &u64| ("peer".to_owned(), Duration::from_millis(*ms));
            let measured: Vec<_> = round_trips_ms.iter().map(measure).collect();
            failure(RoundTripMax::default(), members, &measured).is_some()
        };
        assert!(fails(3, &[200, 200]) && fails(3, &[200]) && fails(5, &[1, 200, 200, 200]));
        assert!(!fails(3, &[1, 200]) && !fails(3, &[100, 100]) && !fails(3, &[]));
    }
}
