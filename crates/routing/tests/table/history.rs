//! The table's part in `x-recent-history` and `x-lvc`: history queues and rounds of replay.

use crate::world::*;
use warren_model::command::ReplayStep;
use warren_model::{Command, CommandOutcome, Definition, FeatureLevel, QueueId};
use warren_routing::{Publish, Route, RouteError, Table};

fn fixture() -> TableFixture {
    let mut world = TableFixture::new();
    world.run_ok(Command::RaiseLevel {
        level: FeatureLevel::NEWEST.0,
    });
    world
}

/// Returns the numbers of ordinary queues and of history queues that a message to `x` reaches.
fn reached(table: &Table) -> Result<(usize, usize), RouteError> {
    let publish = Publish {
        vhost: "/",
        exchange: b"x",
        routing_keys: &[b"k"],
        mqtt_topic: None,
        properties: &[],
    };
    let mut route = Route::default();
    table.route(&publish, &mut route)?;
    Ok((
        route.queues.len() - route.histories().len(),
        route.histories().len(),
    ))
}

/// Asserts what a message reaches, also in a table that is restored from the records.
fn assert_reaches(world: &TableFixture, expected: &Result<(usize, usize), RouteError>) {
    world.assert_consistent();
    let restored = Table::restore(world.table.records(), world.table.index()).unwrap();
    assert_eq!(
        (&reached(&world.table), &reached(&restored)),
        (expected, expected)
    );
}

fn begin(world: &mut TableFixture, history: QueueId) -> u64 {
    world.run_ok(Command::Replay(ReplayStep::Begin(history).into()));
    world.table.index()
}

fn finish(world: &mut TableFixture, history: QueueId, round: u64, failed: Vec<Vec<u8>>) {
    world.run_ok(Command::Replay(
        ReplayStep::Finish {
            history,
            round,
            failed,
        }
        .into(),
    ));
}

#[test]
fn binding_becomes_live_only_when_its_own_round_succeeds() {
    for kind in ["x-recent-history", "x-lvc"] {
        let mut world = fixture();
        world.exchange("x", kind).queues(&["a", "b", "c"]);
        world.bind("x", "k", "a").bind("x", "k", "b");
        assert_reaches(&world, &Ok((0, 1)));
        let history = world.table.pending_replays().next().unwrap();
        let (stale, round) = (begin(&mut world, history), begin(&mut world, history));
        world.bind("x", "k", "c");
        finish(&mut world, history, stale, Vec::new());
        assert_reaches(&world, &Err(RouteError::Replaying));
        let failed = world
            .table
            .replay_round(history)
            .unwrap()
            .bindings
            .remove(1);
        finish(&mut world, history, round, vec![failed.record_key]);
        assert_reaches(&world, &Ok((1, 1)));
        let pending = ["a", "b", "c"].map(|q| world.table.awaits_replay(&binding("x", "k", q)));
        assert_eq!(pending, [false, true, true]);

        // A round ends when its last binding is deleted.
        begin(&mut world, history);
        world.run(delete_queue("b"));
        world.run(delete_queue("c"));
        assert_reaches(&world, &Ok((1, 1)));
        assert_eq!(
            (
                world.table.queue_count(),
                world.table.pending_replays().count()
            ),
            (1, 0)
        );
        world.run_ok(delete_exchange("x"));
        assert!(world.table.queue_by_id(history).is_none());
        world.assert_consistent();
    }
}

#[test]
fn import_gives_a_history_its_own_id_and_is_rolled_back_whole() {
    let mut world = fixture();
    let import = |destination| Command::Import {
        definitions: vec![
            Definition::Exchange(exchange("x", "x-lvc")),
            Definition::Queue(queue("a")),
            Definition::Binding(binding("x", "k", destination)),
        ],
    };
    world.run_refused(import("missing"));
    assert_eq!(world.run(import("a")), CommandOutcome::Done);
    assert_reaches(&world, &Ok((1, 1)));
}
