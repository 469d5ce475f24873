//! Metrics of the links to other nodes.

use super::Family;
use crate::exposition::Exposition;
use std::sync::Arc;
use warren_node::{ClassTraffic, LinkStatus, Node};

pub(super) fn write(out: &mut Exposition, node: &Arc<Node>) {
    let links = node.admin().links();
    out.gauge("warren_links", "Links to other nodes", links.len());
    if links.is_empty() {
        return;
    }
    let gauges: [Family<LinkStatus, f64>; 3] = [
        (
            "warren_link_rtt_seconds",
            "Round trip as QUIC estimates it",
            |link| link.rtt.as_secs_f64(),
        ),
        (
            "warren_link_queued_bytes",
            "Bytes that wait to be written to the peer",
            |link| link.queued_bytes as f64,
        ),
        (
            "warren_link_age_seconds",
            "Since when the link is up",
            |link| link.age.as_secs_f64(),
        ),
    ];
    for (name, help, value_of) in gauges {
        out.family(name, "gauge", help);
        for link in &links {
            out.sample(name, &[("peer", &link.peer)], value_of(link));
        }
    }
    let counters: [Family<LinkStatus, u64>; 3] = [
        (
            "warren_link_datagrams_received_bytes_total",
            "Bytes of datagrams from the peer: frames, and what QUIC adds",
            |link| link.received_bytes,
        ),
        (
            "warren_link_datagrams_sent_bytes_total",
            "Bytes of datagrams to the peer: frames, and what QUIC adds",
            |link| link.sent_bytes,
        ),
        (
            "warren_link_lost_packets_total",
            "Packets to the peer that were lost and sent again",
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

/// The traffic of each link by class.
fn write_traffic_classes(out: &mut Exposition, links: &[LinkStatus]) {
    let families: [Family<ClassTraffic, u64>; 4] = [
        (
            "warren_link_received_frames_total",
            "Frames from the peer, by class of traffic",
            |class| class.received.frames,
        ),
        (
            "warren_link_received_bytes_total",
            "Bytes of those frames",
            |class| class.received.bytes,
        ),
        (
            "warren_link_sent_frames_total",
            "Frames to the peer, by class of traffic",
            |class| class.sent.frames,
        ),
        (
            "warren_link_sent_bytes_total",
            "Bytes of those frames",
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
