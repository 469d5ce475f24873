//! LavinMQ's spellings, in new objects and in those that an earlier release stored.

use crate::world::*;
use warren_amqp091::OwnedValue;
use warren_model::Command;

#[test]
fn exchange_alias_needs_a_new_exchange() {
    for alias in [
        ("x-delayed-exchange", OwnedValue::Bool(true)),
        ("x-alternate-exchange", text("other")),
    ] {
        let (mut world, mut sent) = (TableFixture::new(), exchange("x", "topic"));
        sent.arguments = args([alias]);
        let translated = |world: &TableFixture| {
            let mut declare = sent.clone();
            world.table.translate_exchange(&mut declare);
            world
                .table
                .check_supported_exchange(&declare)
                .map(|()| declare)
        };
        // Earlier releases stored the declaration as it is.
        world.run_ok(Command::DeclareExchange(sent.clone()));
        assert_eq!(translated(&world).unwrap(), sent);
        world.run_ok(delete_exchange("x"));
        assert_ne!(translated(&world).unwrap(), sent);
    }
}

#[test]
fn key_header_needs_a_new_queue() {
    let (mut world, mut sent) = (TableFixture::new(), queue("old"));
    sent.arguments = args([("x-deduplication-header", text("order"))]);
    world.run(Command::DeclareQueue(sent.clone()));
    assert_eq!(world.table.check_supported_values(&sent), Ok(()));
    for (name, header) in [("old", None), ("new", Some("order"))] {
        let mut declare = queue(name);
        declare.arguments.clone_from(&sent.arguments);
        world.table.translate_queue(&mut declare);
        world.run(Command::DeclareQueue(declare));
        let stored = world.table.queue(&sent.vhost, name).unwrap();
        assert_eq!(
            world
                .table
                .queue_settings(&stored)
                .deduplication_header
                .as_deref(),
            header
        );
    }
    world.assert_consistent();
}
