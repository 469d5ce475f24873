//! Replays a log at each feature level from 1 to 11, and compares each step with `old_logs.golden`.
//!
//! The log crosses every rule of `src/replay_rules.rs`. The golden file was recorded with code that still
//! served at those levels. Never record it again: a difference means that a node which applies an old entry
//! after an upgrade diverges from one that applied it before.

use crate::world::*;
use std::fmt::Write as _;
use warren_amqp091::OwnedValue;
use warren_model::change::{Undo, UndoRecord};
use warren_model::command::{
    ApplyTo, DeclareExchange, DeclareQueue, ParameterKey, Policy, VhostDetails,
};
use warren_model::link::{LinkAction, LinkChange};
use warren_model::{Command, CommandOutcome, Definition, NodeId, ShardId};
use warren_routing::{ApplyOutput, RecordChange, Table, is_binding_record};

type Part = fn(&mut Log);

/// Each part of the log, with the lowest level at which its commands existed.
const PARTS: [(u8, Part); 8] = [
    (1, exchange_types),
    (1, queue_arguments),
    (1, policies),
    (1, members),
    (1, vhosts),
    (2, imports),
    (8, links),
    (9, undos),
];

#[test]
fn old_logs_replay_as_recorded() {
    let replayed = String::from_iter((1..=11).map(replay));
    let golden = include_str!("old_logs.golden");
    for (actual, expected) in replayed.lines().zip(golden.lines()) {
        assert_eq!(actual, expected);
    }
    assert_eq!(replayed.lines().count(), golden.lines().count());
}

/// Applies the log at `level`, raises the level to 11, and returns a line for each entry.
fn replay(level: u8) -> String {
    let mut log = Log {
        level,
        table: TableFixture::new().table,
        lines: String::new(),
    };
    log.run("start", &[Command::RaiseLevel { level }]);
    for (_, part) in PARTS.iter().filter(|(since, _)| level >= *since) {
        part(&mut log);
    }
    log.run("upgrade", &[Command::RaiseLevel { level: 11 }]);
    log.lines
}

struct Log {
    level: u8,
    table: Table,
    lines: String,
}

impl Log {
    /// Applies one entry. The replica count is noted too, because the digest does not cover it.
    fn run(&mut self, label: &str, commands: &[Command]) -> Vec<RecordChange> {
        let (index, mut applied) = (self.table.index() + 1, ApplyOutput::default());
        let outcomes = self.table.apply(index, commands, &mut applied);
        let outcomes = Vec::from_iter(outcomes.iter().map(describe)).join(",");
        let state = |table: &Table| {
            let digest = u64::from_be_bytes(*table.digest().first_chunk().unwrap());
            let replicas = table.group_size(ShardId(0));
            format!("replicas={replicas} digest={digest:016x}")
        };
        let restored = Table::restore(self.table.records(), index).unwrap();
        let (level, after) = (self.level, state(&self.table));
        assert_eq!(
            state(&restored),
            after,
            "a restart at level {level}: {label}"
        );
        writeln!(self.lines, "{level} {label}: {outcomes} {after}").unwrap();
        applied.changes
    }
}

/// Omits the text of a refusal, which is not stored and may be reworded.
fn describe(outcome: &CommandOutcome) -> String {
    match outcome {
        CommandOutcome::Done => "done".to_owned(),
        CommandOutcome::Retry => "retry".to_owned(),
        CommandOutcome::Refused(refusal) => refusal.code.to_string(),
        CommandOutcome::Queue { id, created, .. } => format!("queue({:x},{created})", id.0),
    }
}

fn exchange_types(log: &mut Log) {
    let declare = |kind| {
        Command::DeclareExchange(DeclareExchange {
            arguments: args([("x-max-hops", OwnedValue::I64(1))]),
            ..exchange(kind, kind)
        })
    };
    let kinds = [
        "x-consistent-hash",
        "x-federation-upstream",
        "x-random",
        "x-local-random",
        "x-modulus-hash",
        "x-recent-history",
        "x-lvc",
    ];
    log.run("exchange types", &kinds.map(declare));
    let delayed = |(name, kind)| {
        Command::DeclareExchange(DeclareExchange {
            arguments: args([("x-delayed-type", text(kind))]),
            ..exchange(name, "x-delayed-message")
        })
    };
    let variants = [("a", "direct"), ("b", "x-random"), ("amq.c", "direct")];
    log.run("delayed exchanges", &variants.map(delayed));
}

fn declare(name: &str, key: &str, value: OwnedValue) -> Command {
    Command::DeclareQueue(DeclareQueue {
        arguments: args([(key, value)]),
        ..queue(name)
    })
}

fn queue_arguments(log: &mut Log) {
    for (key, values) in [
        ("x-expiry", [text("never"), text("exact")]),
        ("x-consumer-timeout", [5, 6].map(OwnedValue::I32)),
        (
            "x-consumer-disconnected-timeout",
            [-1, 5].map(OwnedValue::I32),
        ),
        ("x-group-by", [text("header:a"), text("header:b")]),
        ("x-queue-type", [text("stream"), text("classic")]),
    ] {
        log.run(key, &values.map(|value| declare(key, key, value)));
    }
}

fn policies(log: &mut Log) {
    let put = |pattern: &str, priority, definition| {
        Command::PutPolicy(Policy {
            vhost: "/".into(),
            operator: false,
            name: format!("p{priority}"),
            pattern: pattern.into(),
            apply_to: ApplyTo::All,
            priority,
            definition,
        })
    };
    let size = |size| ("target-group-size", OwnedValue::I64(size));
    let syntax = [(r"^(?!a)b", 1), (r"^\Qa.b\E$", 2)];
    log.run(
        "pattern syntax",
        &syntax.map(|(pattern, priority)| put(pattern, priority, args([size(1)]))),
    );
    let quorum = declare("grüße", "x-queue-type", text("quorum"));
    log.run(
        "non-ASCII name",
        &[quorum, put(r"^\w+$", 3, args([size(5)]))],
    );
    let with_classic_key = args([size(7), ("ha-mode", text("all"))]);
    log.run("key of another type", &[put("^gr", 4, with_classic_key)]);
}

fn members(log: &mut Log) {
    log.run(
        "late start",
        &[node_up(2, 1), node_down(2, 1), node_up(2, 1)],
    );
    log.run("forgotten", &[Command::NodeForgotten { node: NodeId(2) }]);
}

fn vhosts(log: &mut Log) {
    log.run("vhost", &[Command::PutVhost { name: "v".into() }]);
    log.run("event vhost", &[Table::event_vhost_command("v")]);
    let details = VhostDetails {
        default_queue_type: Some("stream".into()),
        ..VhostDetails::default()
    };
    let vhost = "v".to_owned();
    log.run(
        "default type",
        &[Command::SetVhostDetails { vhost, details }],
    );
}

/// Even a refused import reserves queue ids, which shows in the id of the next command's queue.
fn imports(log: &mut Log) {
    let definitions = vec![
        Definition::Exchange(exchange("imported", "x-lvc")),
        Definition::Queue(queue("imported")),
    ];
    let next = Command::DeclareQueue(queue("next"));
    log.run("import", &[Command::Import { definitions }, next]);
}

fn links(log: &mut Log) {
    let parameter = ParameterKey {
        vhost: "/".into(),
        component: "shovel".into(),
        name: "s".into(),
    };
    let put = Command::PutParameter {
        parameter: parameter.clone(),
        value: "1".into(),
    };
    let action = LinkAction::Start { value: "1".into() };
    let start = Command::ChangeLink(Box::new(LinkChange { parameter, action }));
    log.run("link", &[put, start]);
}

fn undos(log: &mut Log) {
    let to_history = binding("x-lvc", "k", "next");
    log.run("bind to a history", &[Command::Bind(to_history.clone())]);
    let changes = log.run("unbind", &[Command::Unbind(to_history)]);
    log.run("undo with a history", &[undo(changes)]);

    let pair = ["a", "b"].map(|key| binding("amq.direct", key, "next"));
    log.run("bind two", &pair.clone().map(Command::Bind));
    let changes = log.run("unbind two", &pair.clone().map(Command::Unbind));
    let [first, _] = pair;
    log.run(
        "undo after a new bind",
        &[Command::Bind(first), undo(changes)],
    );
}

/// Returns the command that reverses the changes of bindings.
fn undo(changes: Vec<RecordChange>) -> Command {
    let bindings = changes
        .into_iter()
        .filter(|change| is_binding_record(&change.key));
    let records = Vec::from_iter(bindings.map(|change| UndoRecord {
        key: change.key,
        expected: change.value,
        restored: change.previous,
    }));
    Command::Undo(Undo { change: 1, records }.into())
}
