//! Every writer in every shortage.

use super::*;
use crate::NodeResources;
use warren_model::Incarnation;

const IN_SHARD: &[QueueLocation] = &[QueueLocation::Shard(ShardId(0))];
const IN_OTHER_SHARD: &[QueueLocation] = &[QueueLocation::Shard(ShardId(1))];
const ON_PEER: QueueLocation = QueueLocation::Node(NodeId(2), Incarnation(0));

/// Returns the view of node 1 after `change` on each of `nodes`. Shard 0 is on nodes 1 to 3, and shard 1 on
/// nodes 3 to 5.
fn cluster(nodes: &[u64], change: fn(&mut NodeResources)) -> ClusterResources {
    let mut cluster = ClusterResources::new(NodeId(1));
    let replicas = [[1, 2, 3], [3, 4, 5]].map(|ids| ids.map(NodeId).to_vec());
    cluster.set_placements((0..).map(ShardId).zip(replicas).collect());
    cluster.set_usable((1..=5).map(NodeId).collect());
    for node in nodes {
        let mut resources = NodeResources::default();
        change(&mut resources);
        cluster.set_node(NodeId(*node), resources);
    }
    cluster
}

fn fill_disk(node: &mut NodeResources) {
    (node.has_disk_alarm, node.room.is_full) = (true, true);
}

fn exhaust_disk(node: &mut NodeResources) {
    fill_disk(node);
    node.is_exhausted = true;
}

fn hold_memory(node: &mut NodeResources, level: MemoryLevel) {
    (node.memory, node.memory_holders) = (level, [("team".into(), 1)].into());
}

fn hold_disk(node: &mut NodeResources) {
    (node.is_within_reserve, node.disk_holders) = (true, [("team".into(), 1)].into());
}

/// The columns of the table below.
fn shortages() -> [ClusterResources; 17] {
    let mut over_limit = cluster(&[], |_| ());
    over_limit.set_blocked_vhosts(["team".to_owned()].into());
    [
        cluster(&[], |_| ()),
        over_limit,
        cluster(&[2], |node| node.memory = MemoryLevel::Buffers),
        cluster(&[2], |node| node.memory = MemoryLevel::Full),
        cluster(&[1, 2], |node| node.memory = MemoryLevel::Full),
        cluster(&[1, 2], |node| {
            (node.memory, node.is_memory_forced) = (MemoryLevel::Full, true)
        }),
        cluster(&[1, 2], |node| node.is_short_for_streams = true),
        cluster(&[1, 2], |node| node.has_disk_alarm = true),
        cluster(&[2], fill_disk),
        cluster(&[1, 2], fill_disk),
        cluster(&[2, 3, 4], fill_disk),
        cluster(&[2], exhaust_disk),
        cluster(&[1, 2], exhaust_disk),
        cluster(&[2], |node| hold_memory(node, MemoryLevel::Buffers)),
        cluster(&[2], |node| hold_memory(node, MemoryLevel::Full)),
        cluster(&[2], hold_disk),
        cluster(&[1, 2], hold_disk),
    ]
}

fn letter(verdict: Verdict) -> char {
    match verdict {
        Ok(()) => '.',
        Err(Reason::Vhost(Excess::MaxBytes)) => 'V',
        Err(Reason::Vhost(Excess::DiskShare)) => 'H',
        Err(Reason::Memory) => 'M',
        Err(Reason::Buffers) => 'B',
        Err(Reason::Disk) => 'D',
        Err(Reason::Shard(_)) => 'S',
        Err(Reason::Table(TableShortage::Alarm)) => 'a',
        Err(Reason::Table(TableShortage::Exhausted)) => 'e',
        Err(Reason::Table(TableShortage::Critical)) => 'c',
    }
}

#[test]
fn each_writer_stops_for_its_own_reasons() {
    let (vhost, exempt) = (Account::Vhost("team"), Account::BeyondLimit("team"));
    let publish = |has_begun, drains| Writer::Publish {
        vhost,
        has_begun,
        drains,
    };
    let replay = |takes_disk, takes_memory| Writer::Replay {
        vhost,
        takes_disk,
        takes_memory,
    };
    let forward = |in_flight_bytes| Writer::Forward { in_flight_bytes };
    let dead_letter = |vhost, is_from_memory| Writer::DeadLetter {
        vhost: Account::BeyondLimit(vhost),
        is_from_memory,
    };
    let moved = Writer::Publish {
        vhost: exempt,
        has_begun: false,
        drains: None,
    };
    #[rustfmt::skip]
    let table: [(Writer<'_>, &[QueueLocation], &str); 23] = [
        (Writer::publish("team"),         IN_SHARD,       ".VBMMM...SD.SBM.H"),
        (Writer::publish("team"),         IN_OTHER_SHARD, ".VBMMM....D..BM.H"),
        (Writer::publish("other"),        &[ON_PEER],     "..BMMM....D......"),
        (moved,                           IN_SHARD,       "..BMMM...SD.SBM.."),
        (publish(true, None),             IN_SHARD,       ".V.MMM...SD.S.M.H"),
        (publish(false, Some(NodeId(2))), &[ON_PEER],     ".V...M....D.....H"),
        (publish(false, Some(NodeId(2))), &[ON_PEER; 2],  ".VBMMM....D..BM.H"),
        (publish(false, Some(NodeId(3))), IN_SHARD,       ".VBMMM...SD.SBM.H"),
        (Writer::Load { vhost },          IN_SHARD,       ".VBMMM...SD.SBM.H"),
        (Writer::Load { vhost: exempt },  IN_OTHER_SHARD, "..BMMM....D..BM.H"),
        (forward(0),                      IN_SHARD,       "............S...."),
        (forward(0),                      IN_OTHER_SHARD, "................."),
        (forward(256 << 10),              IN_OTHER_SHARD, ".........SS.S...."),
        (dead_letter("team", false),      &[ON_PEER],     "..MMMM.......MM.."),
        (dead_letter("team", true),       &[ON_PEER],     "..MM.........MM.."),
        (dead_letter("other", false),     &[ON_PEER],     "..MMMM..........."),
        (replay(true, false),             &[],            ".V.......DD.D...H"),
        (replay(false, true),             &[],            ".VMMMM.......MM.."),
        (Writer::Trace { vhost: "team" }, &[],            ".VMMMM...DD.DMM.H"),
        (Writer::StreamGrowth,            IN_SHARD,       "......S.........."),
        (Writer::StreamGrowth,            IN_OTHER_SHARD, "................."),
        (Writer::Backup,                  &[],            ".........DD.D...."),
        (Writer::Declare,                 &[],            ".......aaaaec...."),
    ];
    for (writer, to, expected) in table {
        let verdicts = shortages().map(|cluster| {
            let verdict = cluster.decide(writer, || to.iter().copied());
            let may_skip = cluster.admits_all_messages() && writer != Writer::Declare;
            assert!(!may_skip || verdict.is_ok(), "{writer:?} in {cluster:?}");
            letter(verdict)
        });
        assert_eq!(
            String::from_iter(verdicts),
            expected,
            "{writer:?} to {to:?}"
        );
    }
}

#[test]
fn load_stops_at_an_exhausted_replica_that_a_publish_passes() {
    let mut cluster = cluster(&[3, 4], exhaust_disk);
    let decide =
        |cluster: &ClusterResources, writer| cluster.decide(writer, || IN_SHARD.iter().copied());
    assert_eq!(decide(&cluster, Writer::publish("team")), Ok(()));
    let load = Writer::Load {
        vhost: Account::Nobody,
    };
    assert_eq!(decide(&cluster, load), Err(Reason::Shard(ShardId(0))));
    cluster.remove_peer(NodeId(3));
    assert_eq!(decide(&cluster, load), Ok(()));
}

#[test]
fn full_disk_beside_a_buffer_alarm_stops_begun_publishes_and_links() {
    let cluster = cluster(&[1, 2], |node| {
        fill_disk(node);
        node.memory = MemoryLevel::Buffers;
    });
    let writer = Writer::Publish {
        vhost: Account::Nobody,
        has_begun: true,
        drains: Some(NodeId(2)),
    };
    assert_eq!(cluster.decide(writer, || [ON_PEER]), Err(Reason::Memory));
}
