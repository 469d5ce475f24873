//! Metrics of the peer links, the QUIC connections to other nodes.

use super::Family;
use crate::exposition::Exposition;
use std::sync::Arc;
use warren_node::{ClassTraffic, Node, PeerConnectionStatus};

pub(super) fn write(out: &mut Exposition, node: &Arc<Node>) {
    let links = node.admin().links();
    out.gauge("warren_links", "Open peer connections", links.len());
    out.counter(
        "warren_shared_body_omitted_bytes_total",
        "Bytes of fanout messages that this node's appends omitted because the follower had them",
        node.shared_bodies().omitted_bytes(),
    );
    out.counter(
        "warren_shared_body_misses_total",
        "Times that a follower lacked omitted messages, so that this node had to resend whole entries",
        node.shared_bodies().misses(),
    );
    if links.is_empty() {
        return;
    }
    let gauges: [Family<PeerConnectionStatus, f64>; 4] = [
        (
            "warren_link_rtt_seconds",
            "Round-trip time to the peer, as estimated by QUIC",
            |link| link.rtt.as_secs_f64(),
        ),
        (
            "warren_link_queued_bytes",
            "Bytes waiting to be sent to the peer",
            |link| link.queued_bytes as f64,
        ),
        (
            "warren_link_age_seconds",
            "Time since the peer connection was established",
            |link| link.age.as_secs_f64(),
        ),
        (
            "warren_link_thread_links",
            "Open connections between the shard threads of this node and the peer",
            |link| link.thread_links as f64,
        ),
    ];
    for (name, help, value_of) in gauges {
        out.family(name, "gauge", help);
        for link in &links {
            out.sample(name, &[("peer", &link.peer)], value_of(link));
        }
    }
    let counters: [Family<PeerConnectionStatus, u64>; 3] = [
        (
            "warren_link_datagrams_received_bytes_total",
            "Datagram bytes received from the peer, including QUIC overhead",
            |link| link.received_bytes,
        ),
        (
            "warren_link_datagrams_sent_bytes_total",
            "Datagram bytes sent to the peer, including QUIC overhead",
            |link| link.sent_bytes,
        ),
        (
            "warren_link_lost_packets_total",
            "Packets to the peer that were lost and retransmitted",
            |link| link.lost_packets,
        ),
    ];
    for (name, help, value_of) in counters {
        out.family(name, "counter", help);
        for link in &links {
            out.sample(name, &[("peer", &link.peer)], value_of(link));
        }
    }
    write_traffic_classes(out, &links);
}

/// Writes each link's traffic by traffic class.
fn write_traffic_classes(out: &mut Exposition, links: &[PeerConnectionStatus]) {
    let families: [Family<ClassTraffic, u64>; 4] = [
        (
            "warren_link_received_frames_total",
            "Frames received from the peer, by traffic class",
            |class| class.received.frames,
        ),
        (
            "warren_link_received_bytes_total",
            "Frame bytes received from the peer, by traffic class",
            |class| class.received.bytes,
        ),
        (
            "warren_link_sent_frames_total",
            "Frames sent to the peer, by traffic class",
            |class| class.sent.frames,
        ),
        (
            "warren_link_sent_bytes_total",
            "Frame bytes sent to the peer, by traffic class",
            |class| class.sent.bytes,
        ),
    ];
    for (name, help, value_of) in families {
        out.family(name, "counter", help);
        for link in links {
            for traffic in &link.classes {
                let labels = [
                    ("peer", link.peer.as_str()),
                    ("class", traffic.class.name()),
                ];
                out.sample(name, &labels, value_of(traffic));
            }
        }
    }
}
