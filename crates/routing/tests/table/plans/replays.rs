//! An apply or an undo that binds a queue to a history exchange.

use super::{apply, b, imported, plan, q};
use crate::recorded::RecordedTable;
use crate::world::{binding, exchange};
use warren_model::command::ReplayStep;
use warren_model::{Command, CommandOutcome, Definition};
use warren_routing::plan::Prune;
use warren_routing::{Locality, Publish, Route, RouteError};

fn file(bound: &str) -> Vec<Definition> {
    let recent = Definition::Exchange(exchange("recent", "x-recent-history"));
    vec![recent, q("old"), q("new"), q("other"), b("recent", bound)]
}

fn is_held(world: &RecordedTable) -> bool {
    let publish = Publish {
        vhost: "/",
        exchange: b"recent",
        routing_keys: &[b"key"],
        mqtt_topic: None,
        properties: &[],
    };
    let mut route = Route::from_origin(Locality::default(), 1);
    world.table.route(&publish, &mut route) == Err(RouteError::Replaying)
}

/// Begins a round, and returns the command that finishes it.
fn begin_round(world: &mut RecordedTable) -> Command {
    let history = world.table.pending_replays().next().unwrap();
    world.run(&[Command::Replay(ReplayStep::Begin(history).into())]);
    Command::Replay(Box::new(ReplayStep::Finish {
        history,
        round: world.table.index(),
        failed: Vec::new(),
    }))
}

fn assert_held_for_one_round(world: &mut RecordedTable) {
    assert!(is_held(world));
    world.restart();
    assert!(is_held(world));
    let finish = begin_round(world);
    assert!(is_held(world));
    world.run(&[finish]);
    assert!(!is_held(world));
    assert_eq!(world.table.pending_replays().count(), 0);
}

#[test]
fn publishes_wait_for_the_replay_after_an_apply_and_its_undo() {
    let mut world = imported(file("old"));
    let id = world.read(|reader| reader.retained().end);
    let change = plan(&world, &file("new"), Some(&Prune::default())).change;
    assert_eq!(apply(&mut world, &change), CommandOutcome::Done);
    assert_held_for_one_round(&mut world);
    assert_eq!(world.undo(id), Ok(()));
    assert_held_for_one_round(&mut world);
}

#[test]
fn apply_does_not_restart_a_round_in_progress() {
    let mut world = imported(file("old"));
    let definitions = file("other");
    world.run(&[Command::Import { definitions }]);
    let finish = begin_round(&mut world);
    let change = plan(&world, &file("new"), None).change;
    assert_eq!(apply(&mut world, &change), CommandOutcome::Done);
    world.run(&[finish]);
    assert!(!world.table.awaits_replay(&binding("recent", "#", "other")));
    assert!(world.table.awaits_replay(&binding("recent", "#", "new")));
    assert_held_for_one_round(&mut world);
}
