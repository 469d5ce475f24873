//! Compares the routing tables of all nodes, for the admin API. Any difference indicates a bug or a
//! faulty disk.
//!
//! Nodes are polled for their table digests until all report the same applied index. Equal digests
//! end the comparison. Otherwise three more requests narrow down the difference:
//!
//! 1. A sum and a count for each of [`BUCKETS`] buckets of records.
//! 2. The record hashes in the buckets that differ.
//! 3. Descriptions of the records that some nodes lack.
//!
//! Cost: equal tables need no scan. Each of the three requests scans the table under its lock, on a
//! blocking thread. A response has about [`HASHES_MAX`] hashes at most, and at most
//! [`DIFFERENCES_MAX`] differences are described.

use crate::admin::Admin;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_model::NodeId;
use warren_node_core::cluster::rpc::AdminRequest;
use warren_routing::{Table, describe_record};

/// Number of buckets into which records are divided by hash.
const BUCKETS: usize = 4096;
/// Approximate maximum number of hashes per response.
const HASHES_MAX: u64 = 20_000;
/// Maximum number of differences described.
const DIFFERENCES_MAX: usize = 1000;
/// How long to poll for digests at a common applied index.
const SAME_INDEX_TIMEOUT: Duration = Duration::from_millis(1500);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Total time allowed for locating differences. One scan of a large table takes about a second.
const DIFF_TIMEOUT: Duration = Duration::from_secs(8);

/// A routing table's digest at an applied index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableDigest {
    /// The last applied log index.
    pub index: u64,
    /// Sum over the hashes of all records.
    pub digest: Vec<u8>,
    /// The ring epoch.
    pub ring_epoch: u64,
}

/// A record that is present on some nodes, and missing or different on others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The record's content.
    pub record: DiffRecord,
    /// Nodes that have exactly this record.
    pub present_on: Vec<NodeId>,
    /// Nodes that lack the record or have a different version of it.
    pub absent_on: Vec<NodeId>,
}

/// A human-readable description of a routing table record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiffRecord {
    /// Hash of the record's key and value.
    pub hash: u64,
    /// The kind of object that the record defines.
    pub kind: String,
    /// The record's fields by name.
    pub fields: BTreeMap<String, String>,
    /// The object's arguments, if any, as raw field table entries.
    pub arguments: Option<Vec<u8>>,
}

/// The result of comparing the routing tables of all nodes.
#[derive(Clone, Debug)]
pub struct TableDiff {
    /// Each node's digest, or `None` if it did not respond.
    pub nodes: BTreeMap<NodeId, Option<TableDigest>>,
    /// Whether all tables are equal, or `None` if that could not be determined.
    pub equal: Option<bool>,
    /// The differences that were found.
    pub differences: Vec<Difference>,
    /// Whether the list of differences may be incomplete.
    pub more: bool,
}

/// The hash sum and record count of each bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BucketSums {
    index: u64,
    sums: Vec<(u64, u64)>,
}

/// The record hashes in selected buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BucketHashes {
    index: u64,
    hashes: BTreeSet<u64>,
}

trait Indexed {
    fn index(&self) -> u64;
}

impl Indexed for TableDigest {
    fn index(&self) -> u64 {
        self.index
    }
}

impl Indexed for BucketSums {
    fn index(&self) -> u64 {
        self.index
    }
}

impl Indexed for BucketHashes {
    fn index(&self) -> u64 {
        self.index
    }
}

type ByNode<T> = BTreeMap<NodeId, T>;

impl Admin {
    /// Compares the routing tables of all nodes. Nodes that do not respond within `timeout` are
    /// reported without a digest.
    pub async fn table_diff(&self, timeout: Duration) -> TableDiff {
        let started = Instant::now();
        let mut diff = TableDiff {
            nodes: BTreeMap::new(),
            equal: None,
            differences: Vec::new(),
            more: false,
        };
        let all_nodes: Vec<NodeId> = {
            let table = self.cluster.metadata().table().read();
            table.nodes().map(|record| record.id).collect()
        };
        diff.nodes.extend(all_nodes.iter().map(|id| (*id, None)));
        let request = AdminRequest::Digest;
        let mut digests: ByNode<TableDigest> = self
            .request_nodes(&all_nodes, &request, started + timeout)
            .await;
        while !have_same_index(&digests) && started.elapsed() < SAME_INDEX_TIMEOUT {
            tokio::time::sleep(RETRY_DELAY).await;
            let responders: Vec<NodeId> = digests.keys().copied().collect();
            let again = self
                .request_nodes(&responders, &request, started + timeout)
                .await;
            digests.extend(again);
        }
        let any_unresponsive = digests.len() < all_nodes.len();
        let compared = have_same_index(&digests).then(|| are_equal(&digests));
        diff.nodes.extend(
            digests
                .iter()
                .map(|(id, reported)| (*id, Some(reported.clone()))),
        );
        match compared {
            Some(true) => diff.equal = (!any_unresponsive).then_some(true),
            Some(false) => {
                diff.equal = Some(false);
                let nodes: Vec<NodeId> = digests.into_keys().collect();
                (diff.differences, diff.more) = self.differences(&nodes).await;
            }
            None => {}
        }
        diff
    }

    /// Returns the differences between these nodes' tables, and whether there may be more.
    async fn differences(&self, nodes: &[NodeId]) -> (Vec<Difference>, bool) {
        let until = Instant::now() + DIFF_TIMEOUT;
        loop {
            let sums: ByNode<BucketSums> = self
                .request_nodes(nodes, &AdminRequest::BucketSums, until)
                .await;
            let (buckets, more) = differing_buckets(&sums);
            let request = AdminRequest::Hashes { buckets };
            let hashes: ByNode<BucketHashes> = self.request_nodes(nodes, &request, until).await;
            let complete = sums.len() == nodes.len() && hashes.len() == nodes.len();
            let before = sums.values().map(Indexed::index).next();
            let after = hashes.values().map(Indexed::index).next();
            if complete && have_same_index(&sums) && have_same_index(&hashes) && before == after {
                let found = holders(&hashes);
                let more = more || found.len() > DIFFERENCES_MAX;
                return self.describe(nodes, found, until, more).await;
            }
            if !complete || Instant::now() >= until {
                return (Vec::new(), true);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn describe(
        &self,
        nodes: &[NodeId],
        found: BTreeMap<u64, Vec<NodeId>>,
        until: Instant,
        mut more: bool,
    ) -> (Vec<Difference>, bool) {
        let found: BTreeMap<_, _> = found.into_iter().take(DIFFERENCES_MAX).collect();
        let mut described: BTreeMap<u64, DiffRecord> = BTreeMap::new();
        for node in nodes {
            let of_node = found.iter().filter(|(_, on)| on.first() == Some(node));
            let hashes: BTreeSet<u64> = of_node.map(|(hash, _)| *hash).collect();
            if hashes.is_empty() {
                continue;
            }
            let request = AdminRequest::DescribeRecords { hashes };
            let response: Option<Vec<DiffRecord>> =
                self.cluster.admin_request(*node, &request, until).await;
            described.extend(
                response
                    .unwrap_or_default()
                    .into_iter()
                    .map(|d| (d.hash, d)),
            );
        }
        let mut differences = Vec::new();
        for (hash, present_on) in found {
            // The record was removed in the meantime and can no longer be described.
            let Some(record) = described.remove(&hash) else {
                more = true;
                continue;
            };
            let lacks = |node: &&NodeId| !present_on.contains(*node);
            let absent_on = nodes.iter().filter(lacks).copied().collect();
            differences.push(Difference {
                record,
                present_on,
                absent_on,
            });
        }
        differences.sort_by(|a, b| {
            let key = |d: &Difference| (d.record.kind.clone(), d.record.fields.clone());
            key(a).cmp(&key(b))
        });
        (differences, more)
    }

    async fn request_nodes<T: DeserializeOwned>(
        &self,
        nodes: &[NodeId],
        request: &AdminRequest,
        until: Instant,
    ) -> ByNode<T> {
        let pending = nodes
            .iter()
            .map(|node| self.cluster.admin_request(*node, request, until));
        let responses = futures::future::join_all(pending).await;
        let all = nodes.iter().copied().zip(responses);
        all.filter_map(|(node, response)| Some((node, response?)))
            .collect()
    }

    /// Runs `scan` on a clone of the routing table, on a blocking thread.
    pub(crate) async fn scan_table<T: Send + 'static>(
        &self,
        scan: impl FnOnce(&Table) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        let cluster = self.cluster.clone();
        self.cluster.local.spawn_blocking(move || {
            let found = scan(&cluster.metadata().table().cloned());
            // The requester may have gone.
            drop(sender.send(found));
        });
        receiver.await.ok()
    }
}

fn have_same_index<T: Indexed>(responses: &ByNode<T>) -> bool {
    let mut all = responses.values().map(Indexed::index);
    let first = all.next();
    all.all(|index| Some(index) == first)
}

fn are_equal(digests: &ByNode<TableDigest>) -> bool {
    let mut all = digests.values().map(|reported| &reported.digest);
    let first = all.next();
    all.all(|digest| Some(digest) == first)
}

pub(crate) fn digest(table: &Table) -> TableDigest {
    TableDigest {
        ring_epoch: table.epoch(),
        index: table.index(),
        digest: table.digest().to_vec(),
    }
}

fn hash(key: &[u8], value: &[u8]) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher
        .update(&(key.len() as u64).to_le_bytes())
        .update(key)
        .update(value);
    let mut first = [0; 8];
    first.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_le_bytes(first)
}

fn bucket_of(hash: u64) -> u16 {
    (hash % BUCKETS as u64) as u16
}

pub(crate) fn sums(table: &Table) -> BucketSums {
    let mut sums = vec![(0u64, 0u64); BUCKETS];
    for (key, value) in table.records() {
        let hash = hash(&key, &value);
        let (sum, count) = &mut sums[usize::from(bucket_of(hash))];
        *sum = sum.wrapping_add(hash);
        *count += 1;
    }
    let index = table.index();
    BucketSums { index, sums }
}

/// Returns the buckets that differ, limited to what fits in one response, and whether there are
/// more.
fn differing_buckets(all: &ByNode<BucketSums>) -> (BTreeSet<u16>, bool) {
    let (mut buckets, mut records) = (BTreeSet::new(), 0);
    for bucket in 0..BUCKETS {
        let mut of_nodes = all.values().map(|reported| reported.sums.get(bucket));
        let first = of_nodes.next();
        if of_nodes.all(|sum| Some(sum) == first) {
            continue;
        }
        let counts = all
            .values()
            .filter_map(|reported| reported.sums.get(bucket).map(|(_, count)| *count));
        records += counts.max().unwrap_or(0);
        if records > HASHES_MAX && !buckets.is_empty() {
            return (buckets, true);
        }
        buckets.insert(bucket as u16);
    }
    (buckets, false)
}

pub(crate) fn hashes(table: &Table, buckets: &BTreeSet<u16>) -> BucketHashes {
    let all = table.records().map(|(key, value)| hash(&key, &value));
    BucketHashes {
        index: table.index(),
        hashes: all
            .filter(|hash| buckets.contains(&bucket_of(*hash)))
            .collect(),
    }
}

/// For each record that some node lacks, returns the nodes that have it.
fn holders(all: &ByNode<BucketHashes>) -> BTreeMap<u64, Vec<NodeId>> {
    let mut on: BTreeMap<u64, Vec<NodeId>> = BTreeMap::new();
    for (node, reported) in all {
        for hash in &reported.hashes {
            on.entry(*hash).or_default().push(*node);
        }
    }
    on.retain(|_, nodes| nodes.len() < all.len());
    on
}

pub(crate) fn describe(table: &Table, hashes: &BTreeSet<u64>) -> Vec<DiffRecord> {
    let chosen = table.records().filter_map(|(key, value)| {
        let hash = hash(&key, &value);
        hashes.contains(&hash).then_some((hash, key, value))
    });
    let described = chosen.map(|(hash, key, value)| match describe_record(&key, &value) {
        Ok(reported) => DiffRecord {
            hash,
            kind: reported.kind.to_owned(),
            fields: reported
                .fields
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
            arguments: reported.arguments,
        },
        Err(error) => DiffRecord {
            hash,
            kind: "damaged".to_owned(),
            fields: BTreeMap::from([("error".to_owned(), error.to_string())]),
            arguments: None,
        },
    });
    described.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::Command;
    use warren_routing::ApplyOutput;

    fn table(vhosts: &[String]) -> Table {
        let mut table = Table::new();
        let found = Command::BootstrapCluster {
            cluster: 1,
            shards: 1,
        };
        let put = vhosts
            .iter()
            .map(|name| Command::PutVhost { name: name.clone() });
        let commands: Vec<Command> = std::iter::once(found).chain(put).collect();
        table.apply(1, &commands, &mut ApplyOutput::default());
        table
    }

    fn per_node<T>(tables: &[Table], query: impl Fn(&Table) -> T) -> ByNode<T> {
        (1..).map(NodeId).zip(tables.iter().map(query)).collect()
    }

    #[test]
    fn diff_finds_single_missing_vhost() {
        let names: Vec<String> = (0..200).map(|n| format!("v{n}")).collect();
        let tables = [table(&names), table(&names[..199]), table(&names)];
        assert!(
            have_same_index(&per_node(&tables, digest)) && !are_equal(&per_node(&tables, digest))
        );
        assert!(are_equal(&per_node(&tables[..1], digest)));
        let (buckets, more) = differing_buckets(&per_node(&tables, sums));
        assert!((1..=8).contains(&buckets.len()) && !more, "{buckets:?}");
        let found = holders(&per_node(&tables, |table| hashes(table, &buckets)));
        // A virtual host comes with seven exchanges, of which one has no name.
        let here = vec![NodeId(1), NodeId(3)];
        assert!(found.values().all(|nodes| *nodes == here), "{found:?}");
        let wanted: BTreeSet<u64> = found.into_keys().collect();
        let described = describe(&tables[0], &wanted);
        assert_eq!(described.len(), wanted.len());
        let vhost = described.iter().find(|one| one.kind == "vhost").unwrap();
        assert_eq!(vhost.fields["name"], "v199");
        let mut others = described.iter().filter(|one| one.kind != "vhost");
        assert!(others.all(|one| one.kind == "exchange" && one.fields["vhost"] == "v199"));
        assert!(describe(&tables[1], &wanted).is_empty());
    }

    #[test]
    fn equal_tables_have_no_differing_buckets_and_index_mismatch_is_detected() {
        let tables = [table(&[]), table(&[])];
        assert!(are_equal(&per_node(&tables, digest)));
        assert_eq!(
            differing_buckets(&per_node(&tables, sums)),
            (BTreeSet::new(), false)
        );
        let mut later = table(&[]);
        later.apply(2, &[], &mut ApplyOutput::default());
        assert!(!have_same_index(&per_node(&[table(&[]), later], digest)));
    }

    #[test]
    fn diff_of_disjoint_tables_is_truncated() {
        let names = |tag: &str| (0..4000).map(|n| format!("{tag}{n}")).collect::<Vec<_>>();
        let tables = [table(&names("a")), table(&names("b"))];
        let (buckets, more) = differing_buckets(&per_node(&tables, sums));
        assert!(more && !buckets.is_empty() && buckets.len() < BUCKETS);
        let reported = per_node(&tables, |table| hashes(table, &buckets));
        let most = reported
            .values()
            .map(|reported| reported.hashes.len() as u64)
            .max();
        assert!(most.is_some_and(|most| most > HASHES_MAX / 2 && most <= HASHES_MAX));
    }
}
