//! Tests that virtual host parameters are stored verbatim and deleted with their virtual host.

use crate::world::TableFixture;
use warren_model::Command;
use warren_model::command::ParameterKey;
use warren_routing::{EVENT_EXCHANGE, Table};

fn key(vhost: &str, component: &str, name: &str) -> ParameterKey {
    ParameterKey {
        vhost: vhost.into(),
        component: component.into(),
        name: name.into(),
    }
}

fn put(parameter: ParameterKey, value: &str) -> Command {
    Command::PutParameter {
        parameter,
        value: value.into(),
    }
}

#[test]
fn parameters_are_keyed_by_vhost_component_and_name() {
    let mut world = TableFixture::new();
    world.run_ok(Command::PutVhost { name: "v".into() });
    let empty = world.table.digest();
    for parameter in [key("v", "b", "n"), key("v", "a", "n"), key("/", "a", "n")] {
        world.run_ok(put(parameter, "1"));
    }
    world.run_ok(put(key("v", "a", "n"), "{}"));
    world.run_ok(put(key("v", "a", "n"), "{}"));
    let table = &world.table;
    let all: Vec<_> = table.parameters("v").collect();
    assert_eq!(
        all,
        [(&key("v", "a", "n"), "{}"), (&key("v", "b", "n"), "1")]
    );
    assert_eq!(table.parameter(&key("/", "a", "n")), Some("1"));
    assert_eq!(table.parameters("none").count(), 0);
    let restored = Table::restore(table.records(), table.index()).unwrap();
    assert_eq!(restored.parameters("v").collect::<Vec<_>>(), all);
    assert_eq!(restored.digest(), table.digest());

    assert_eq!(world.run_refused(put(key("none", "a", "n"), "1")).code, 530);
    world.run_ok(Command::DeleteParameter(key("/", "a", "n")));
    world.run_ok(Command::DeleteParameter(key("/", "a", "n")));
    world.run_ok(Command::DeleteVhost { name: "v".into() });
    world.run_ok(Command::PutVhost { name: "v".into() });
    assert_eq!(world.table.digest(), empty);
}

#[test]
fn event_exchange_follows_its_parameter_from_its_feature_level() {
    let (mut world, vhost) = (TableFixture::new(), "a \"quoted\" name");
    let level = 9;
    let name = warren_model::global_parameter::EVENT_EXCHANGE_VHOST.to_owned();
    for (command, has_exchange) in [
        (Command::RaiseLevel { level: level - 1 }, false),
        (Command::PutVhost { name: vhost.into() }, false),
        (Table::event_vhost_command(vhost), false),
        (Command::RaiseLevel { level }, true),
        (Table::event_vhost_command("/"), false),
        (Table::event_vhost_command(vhost), true),
        (Command::DeleteGlobalParameter { name }, false),
    ] {
        world.run_ok(command);
        world.assert_consistent();
        let found = ["/", vhost].map(|vhost| world.table.exchange(vhost, EVENT_EXCHANGE).is_some());
        assert_eq!(found, [true, has_exchange]);
    }
}
