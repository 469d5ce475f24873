//! Tests of the records of MQTT connections.

use crate::world::{TableFixture, node_down, node_up, session};
use warren_model::mqtt_client::{ClientAction, ClientClaim, WILL_BYTES_MAX, Will, WillFate};
use warren_model::{CommandOutcome, Refusal};
use warren_routing::ClientState::{self, Connected, Ended, Replaced};
use warren_routing::TableEvent;

fn claim(client_id: &str, resumes: bool, delay_s: Option<u32>) -> ClientAction {
    ClientAction::Claim(ClientClaim {
        vhost: "/".into(),
        client_id: client_id.into(),
        resumes,
        will: delay_s.map(|delay_s| Will {
            delay_s,
            internal_user: resumes.then(|| "guest".into()),
            record: vec![7; WILL_BYTES_MAX],
        }),
    })
}

/// Returns the number, the state and the will's delay of each connection with the id `a`.
fn records(world: &TableFixture) -> Vec<(u64, ClientState, Option<u32>)> {
    world.assert_consistent();
    let all = world.table.mqtt_clients_with_id("/", "a");
    all.map(|(id, client)| {
        (
            id.number,
            client.state,
            client.will.as_ref().map(|will| will.delay_s),
        )
    })
    .collect()
}

#[test]
fn removal_of_a_will_is_reported_to_the_successor() {
    for removal in [
        ClientAction::Release(WillFate::Discard),
        ClientAction::Forget,
    ] {
        let (mut world, successor) = (TableFixture::new(), session(1, 2));
        world.run_ok(claim("a", true, Some(0)).of(session(1, 1)));
        world.run_ok(claim("a", true, None).of(successor));
        assert!(world.table.has_earlier_will(successor));
        world.run_ok(removal.of(session(1, 1)));
        assert!(!world.table.has_earlier_will(successor));
        let event = TableEvent::MqttClientChanged { session: successor };
        assert!(world.events.contains(&event));
    }
}

#[test]
fn replaced_connection_decides_the_fate_of_its_will() {
    for (fate, expected) in [
        (WillFate::Discard, None),
        (WillFate::PublishWithin(9), Some((1, Ended, Some(0)))),
    ] {
        let mut world = TableFixture::new();
        world.run_ok(claim("a", true, Some(0)).of(session(1, 1)));
        world.run_ok(claim("ab", true, None).of(session(1, 3)));
        world.run_ok(claim("a", true, None).of(session(1, 2)));
        assert_eq!(
            records(&world),
            [(1, Replaced, Some(0)), (2, Connected, None)]
        );
        world.run_ok(ClientAction::Release(fate).of(session(1, 1)));
        world.run_ok(ClientAction::Release(WillFate::Discard).of(session(1, 1)));
        assert_eq!(
            records(&world),
            Vec::from_iter(expected.into_iter().chain([(2, Connected, None)]))
        );
        world.run_ok(ClientAction::Forget.of(session(1, 1)));
        assert_eq!(records(&world), [(2, Connected, None)]);
    }
}

#[test]
fn resume_cancels_a_delayed_will_and_clean_start_ends_its_delay() {
    for (resumes, expected) in [(true, None), (false, Some((1, Ended, Some(0))))] {
        let mut world = TableFixture::new();
        world.run_ok(claim("a", false, Some(60)).of(session(1, 1)));
        world.run_ok(ClientAction::Release(WillFate::PublishWithin(30)).of(session(1, 1)));
        assert_eq!(records(&world), [(1, Ended, Some(30))]);
        world.run_ok(claim("a", resumes, None).of(session(1, 2)));
        assert_eq!(
            records(&world),
            Vec::from_iter(expected.into_iter().chain([(2, Connected, None)]))
        );
    }
}

#[test]
fn connection_of_a_dead_node_has_ended() {
    let mut world = TableFixture::new();
    world.run_ok(node_up(2, 1));
    world.run_ok(claim("a", true, None).of(session(2, 1)));
    let has_ended = |world: &TableFixture| {
        let client = world.table.mqtt_client(session(2, 1)).unwrap();
        world.table.has_mqtt_client_ended(session(2, 1), client)
    };
    assert!(!has_ended(&world));
    world.run_ok(node_down(2, 1));
    assert!(has_ended(&world));
    world.run_ok(claim("a", true, None).of(session(1, 2)));
    assert_eq!(records(&world), [(2, Connected, None)]);
}

#[test]
fn wills_of_a_virtual_host_are_limited() {
    let mut table = std::mem::take(&mut TableFixture::new().table);
    let mut run = |action: ClientAction, number| {
        let command = [action.of(session(1, number))];
        table
            .apply(table.index() + 1, &command, &mut Default::default())
            .remove(0)
    };
    let refused = (1..10_000).find_map(|number| {
        let outcome = run(claim(&number.to_string(), true, Some(0)), number);
        (outcome != CommandOutcome::Done).then_some(outcome)
    });
    assert!(matches!(
        refused,
        Some(CommandOutcome::Refused(Refusal {
            code: Refusal::RESOURCE_ERROR,
            ..
        }))
    ));
    assert_eq!(run(claim("a", true, None), 10_000), CommandOutcome::Done);
    run(ClientAction::Forget, 1);
    assert_eq!(run(claim("b", true, Some(0)), 10_001), CommandOutcome::Done);
}
