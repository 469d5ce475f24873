//! Benchmarks metadata proposals on three nodes in one process, with the real transport on loopback
//! and RocksDB with synced writes.
//!
//! `cargo run --release --example declares [seconds per measurement]`
#![allow(clippy::unwrap_used, missing_docs)]

#[path = "../../consensus/tests/common/mod.rs"]
mod common;

use std::sync::Arc;
use std::time::Duration;

use common::{Loopback, declare};
use tokio::time::Instant;
use warren_consensus::Metadata;
use warren_model::command::{Binding, Destination};
use warren_model::{Command, SessionId};
use warren_storage_rocksdb::{RocksSettings, RocksStorage};

const TIMEOUT: Duration = Duration::from_secs(10);

async fn cluster(dir: &std::path::Path) -> Vec<Metadata> {
    let loopback = Loopback::new();
    let nodes = loopback.start_metadata(|id| {
        let dir = dir.join(id.to_string());
        Arc::new(RocksStorage::open(&dir, &RocksSettings::default()).unwrap())
    });
    nodes.await.into_iter().map(|node| node.metadata).collect()
}

fn bind(key: String) -> Command {
    Command::Bind(Binding {
        vhost: "/".into(),
        source: "amq.direct".into(),
        destination: Destination::Queue("q".into()),
        key: key.into_bytes(),
        arguments: Vec::new(),
        session: SessionId::default(),
    })
}

async fn one_at_a_time(node: &Metadata, name: &str, time: Duration) {
    let began = Instant::now();
    let mut latencies = Vec::new();
    while began.elapsed() < time {
        let at = Instant::now();
        node.propose(bind(format!("{name} {}", latencies.len())), TIMEOUT)
            .await
            .unwrap();
        latencies.push(at.elapsed());
    }
    let rate = latencies.len() as f64 / began.elapsed().as_secs_f64();
    latencies.sort();
    let percentile = |p: usize| latencies[latencies.len() * p / 100];
    println!(
        "one at a time, {name}: {rate:.0}/s, median {:?}, 99th {:?}",
        percentile(50),
        percentile(99)
    );
}

/// Measures throughput with `open` proposals in flight.
async fn pipelined(node: &Metadata, name: &str, open: usize, time: Duration) {
    let entries = node.table().version();
    let began = Instant::now();
    let mut tasks = Vec::new();
    for task in 0..open {
        let (node, name) = (node.clone(), format!("{name} {open} {task}"));
        tasks.push(tokio::spawn(async move {
            let mut count = 0u64;
            while began.elapsed() < time {
                node.propose(bind(format!("{name} {count}")), TIMEOUT)
                    .await
                    .unwrap();
                count += 1;
            }
            count
        }));
    }
    let mut count = 0;
    for task in tasks {
        count += task.await.unwrap();
    }
    let entries = node.table().version() - entries;
    println!(
        "{open} open, {name}: {:.0}/s in {entries} entries",
        count as f64 / began.elapsed().as_secs_f64()
    );
}

#[tokio::main]
async fn main() {
    tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
        .init();
    let time = Duration::from_secs(
        std::env::args()
            .nth(1)
            .map_or(3, |seconds| seconds.parse().unwrap()),
    );
    let dir = tempfile::tempdir().unwrap();
    let nodes = cluster(dir.path()).await;
    let leader = nodes[0].status().leader.unwrap();
    let at_leader = nodes
        .iter()
        .find(|node| node.status().node == leader)
        .unwrap();
    let elsewhere = nodes
        .iter()
        .find(|node| node.status().node != leader)
        .unwrap();
    at_leader.propose(declare("q"), TIMEOUT).await.unwrap();
    one_at_a_time(at_leader, "at the leader", time).await;
    one_at_a_time(elsewhere, "at another node", time).await;
    if std::env::args().nth(2).is_some() {
        let usage = std::fs::read_to_string("/proc/self/stat").unwrap();
        let ticks: Vec<u64> = usage
            .rsplit(')')
            .next()
            .unwrap()
            .split_whitespace()
            .skip(11)
            .take(2)
            .map(|n| n.parse().unwrap())
            .collect();
        println!("{ticks:?} ticks, {} entries", at_leader.table().version());
        return;
    }
    for open in [8, 64, 512, 2048] {
        pipelined(at_leader, "at the leader", open, time).await;
        pipelined(elsewhere, "at another node", open, time).await;
    }
    let applied: Vec<u64> = nodes.iter().map(|node| node.table().version()).collect();
    println!(
        "applied {applied:?}, {} bindings",
        at_leader.table().read().binding_count()
    );
    for node in &nodes {
        node.shutdown().await;
    }
}
