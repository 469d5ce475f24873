//! Tests of entries that take longer to apply than any lease or deadline.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use warren_model::change::Origin;
use warren_model::{Command, CommandOutcome, Definition, SessionId};

use super::cluster::{MetadataCluster, bind, declare, declare_ok, eventually, has_queue};
use crate::{BlockingPool, Config};

const BINDINGS: usize = 300;
const DEADLINE: Duration = Duration::from_secs(2);

/// Starts a cluster with the queue `q`, in which `c` takes much longer for a large entry than the others.
async fn cluster() -> MetadataCluster {
    let adjust = |config: &mut Config| {
        let millis = if config.name == "c" { 5000 } else { 20 };
        config.blocking = BlockingPool::Simulated(Duration::from_millis(millis));
        config.entry_records_max = BINDINGS / 2;
    };
    let world = MetadataCluster::adjusted_cluster(&["a", "b", "c"], adjust).await;
    declare_ok(world.at("a"), "q").await;
    world
}

fn import() -> Command {
    let definition = |key: usize| Definition::try_from(bind("q", &key.to_string())).ok();
    let definitions = (0..BINDINGS).filter_map(definition).collect();
    Command::Import { definitions }
}

#[tokio::test(start_paused = true)]
async fn slow_large_entry_costs_no_lease_and_no_deadline() {
    let world = cluster().await;
    let (leader, began) = (world.leader().await, Instant::now());
    let imported = tokio::spawn(world.at("a").propose(import(), DEADLINE));
    sleep(Duration::from_millis(500)).await;
    let declared = tokio::spawn(world.at("b").propose(declare("later"), DEADLINE));
    while !declared.is_finished() {
        for (name, metadata) in world.running() {
            assert!(
                metadata.may_route(),
                "{name} lost its lease after {:?}",
                began.elapsed()
            );
            let count = metadata.table().read().binding_count();
            assert!(
                count == 0 || count == BINDINGS,
                "{name} has {count} bindings"
            );
        }
        sleep(Duration::from_millis(20)).await;
    }
    assert!(began.elapsed() > 2 * DEADLINE);
    imported.await.unwrap().unwrap();
    declared.await.unwrap().unwrap();
    assert_eq!(world.at("c").table().read().binding_count(), BINDINGS);
    assert_eq!(world.leader().await, leader);
    world.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn node_that_loses_power_in_a_large_entry_applies_it_again() {
    let mut world = cluster().await;
    drop(world.at("a").propose(import(), DEADLINE));
    let is_applying = || {
        world
            .at("c")
            .table()
            .is_applying_large_entry()
            .then_some(())
    };
    eventually("the entry has reached c", is_applying).await;
    world.power_off("c").await;
    world.adjust = |_| {};
    world.start("c").await;
    world.revive().await;
    declare_ok(world.at("a"), "later").await;
    assert!(has_queue(world.at("c"), "later"));
    assert_eq!(world.at("c").table().read().binding_count(), BINDINGS);
    world.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn large_deletion_is_swept_and_its_undo_is_a_large_entry() {
    let world = cluster().await;
    let (node, table) = (world.at("a"), world.at("c").table());
    node.propose(import(), DEADLINE).await.unwrap();
    let place = table.read().queue("/", "q").map(|queue| queue.place);
    let delete = Command::DeleteQueue {
        vhost: "/".into(),
        name: "q".into(),
        only: None,
        session: SessionId::default(),
    };
    let deleted = node.propose(delete, DEADLINE).await.unwrap();
    assert_eq!(table.read().binding_count(), 0);
    eventually("c has swept", || {
        (!table.read().has_hidden_objects()).then_some(())
    })
    .await;
    assert!(
        table.version() >= deleted.index + 2,
        "the sweep took one step"
    );

    let current = node.table().cloned();
    let plan = node.read_changes(move |reader| {
        let id = reader.retained().end - 1;
        let departures = reader.departures_since(id)?;
        reader.find_map(id..id + 1, |_, change| {
            current.plan_undo(id, &change, &departures, |_| place).ok()
        })
    });
    let undo = Command::Undo(plan.await.unwrap().unwrap().undo.into());
    let undone = node.propose(undo, DEADLINE);
    eventually("the undo has reached c", || {
        table.is_applying_large_entry().then_some(())
    })
    .await;
    assert_eq!(table.read().binding_count(), 0);
    assert_eq!(undone.await.unwrap().outcome, CommandOutcome::Done);
    assert_eq!(table.read().binding_count(), BINDINGS);
    world.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn declare_is_not_the_author_of_its_predecessors_removal() {
    let world = cluster().await;
    world.at("a").propose(import(), DEADLINE).await.unwrap();
    let delete = Command::DeleteQueue {
        vhost: "/".into(),
        name: "q".into(),
        only: None,
        session: SessionId::default(),
    };
    let both = vec![delete, declare("q")];
    let proposed = world
        .at("b")
        .propose_all_as(&Origin::default(), both, DEADLINE);
    proposed.await.unwrap();
    sleep(DEADLINE).await;
    // The mark of the old queue, the new queue, and two records from the start of b.
    assert_eq!(*world.nodes["b"].hooks.authored_changes.lock(), 4);
}
