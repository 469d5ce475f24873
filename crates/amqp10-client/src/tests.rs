//! Tests of the flow control that the client obeys and checks, against scripted frames.

use crate::{Client, CreditMode, Error, Event, LinkId, Options, SettleMode, Violation};
use warren_amqp10::{
    AMQP_HEADER, Attach, AttachTarget, Begin, Detach, Flow, Open, Role, SASL_HEADER, SaslOutcome,
    Source, Target, Transfer,
};

/// Passes frames to the client, and returns the payloads that it delivers.
fn feed(client: &mut Client, write: impl FnOnce(&mut Vec<u8>)) -> Result<Vec<Vec<u8>>, Error> {
    let (mut frames, mut payloads) = (Vec::new(), Vec::new());
    write(&mut frames);
    let mut input = &frames[..];
    while let Some(Event::Delivered(delivery)) = client.handle_input(&mut input)? {
        payloads.push(delivery.payload.into_owned());
    }
    Ok(payloads)
}

/// Returns a client with one link, and a session window of four frames in each direction.
fn attached(broker_role: Role) -> (Client, LinkId) {
    let mut client = Client::new(&Options {
        incoming_window: 4,
        max_frame_size: 512,
        ..Options::guest("test")
    });
    let handshake = |out: &mut Vec<u8>| {
        out.extend(SASL_HEADER);
        SaslOutcome::default().encode(out);
        out.extend(AMQP_HEADER);
        Open::default().encode(0, out);
        Begin {
            incoming_window: 4,
            ..Begin::default()
        }
        .encode(0, out);
    };
    feed(&mut client, handshake).unwrap();
    let link = match broker_role {
        Role::Sender => client.attach_receiver("/queues/q", SettleMode::First),
        Role::Receiver => client.attach_sender(None),
    };
    let attach = Attach {
        name: "0",
        role: broker_role,
        source: Some(Source::default()),
        target: Some(AttachTarget::Node(Target::default())),
        initial_delivery_count: Some(0),
        ..Attach::default()
    };
    feed(&mut client, |out| attach.encode(0, out)).unwrap();
    assert!(!client.is_waiting());
    (client, link)
}

fn transfer(client: &mut Client, more: bool) -> Result<Vec<Vec<u8>>, Error> {
    let transfer = Transfer {
        delivery_id: Some(0),
        more,
        ..Transfer::default()
    };
    feed(client, |out| {
        _ = transfer.encode_with_payload(0, b"x", 512, out)
    })
}

fn flow(
    client: &mut Client,
    delivery_count: Option<u32>,
    credit: u32,
    window: u32,
) -> Result<(), Error> {
    let flow = Flow {
        incoming_window: window,
        handle: Some(0),
        delivery_count,
        link_credit: Some(credit),
        ..Flow::default()
    };
    feed(client, |out| flow.encode(0, out)).map(drop)
}

#[test]
fn credit_counts_messages_and_window_counts_frames() {
    let (mut client, link) = attached(Role::Sender);
    client.set_credit(link, 1, CreditMode::Plain);
    assert_eq!(transfer(&mut client, true), Ok(vec![]));
    assert_eq!(transfer(&mut client, false), Ok(vec![b"xx".to_vec()]));
    assert_eq!(
        transfer(&mut client, false),
        Err(Violation::CreditExceeded.into())
    );

    let (mut client, link) = attached(Role::Sender);
    client.set_credit(link, 1, CreditMode::Plain);
    assert!((0..4).all(|_| transfer(&mut client, true).is_ok()));
    assert_eq!(
        transfer(&mut client, true),
        Err(Violation::WindowExceeded.into())
    );
}

#[test]
fn lowered_credit_applies_from_the_echo() {
    let (mut client, link) = attached(Role::Sender);
    client.set_credit(link, 5, CreditMode::Plain);
    client.set_credit(link, 0, CreditMode::Echo);
    transfer(&mut client, false).unwrap();
    flow(&mut client, Some(1), 0, 4).unwrap();
    assert_eq!(
        transfer(&mut client, false),
        Err(Violation::CreditExceeded.into())
    );
}

#[test]
fn drain_must_advance_the_count_by_the_unused_credit() {
    for count in [1, 3, 4] {
        let (mut client, link) = attached(Role::Sender);
        client.set_credit(link, 3, CreditMode::Drain);
        transfer(&mut client, false).unwrap();
        assert!(client.awaits_flow(link));
        assert_eq!(flow(&mut client, Some(count), 0, 4).is_ok(), count == 3);
        assert!(!client.awaits_flow(link));
    }
}

#[test]
fn detached_link_gets_transfers_only_until_the_answer() {
    let (mut client, link) = attached(Role::Sender);
    client.set_credit(link, 5, CreditMode::Plain);
    client.detach(link, false);
    transfer(&mut client, false).unwrap();
    assert!(client.is_waiting());
    feed(&mut client, |out| Detach::default().encode(0, out)).unwrap();
    assert!(!client.is_waiting());
    assert_eq!(
        transfer(&mut client, false),
        Err(Violation::Unexpected("handle").into())
    );
}

#[test]
fn sender_waits_for_credit_and_window() {
    let (mut client, link) = attached(Role::Receiver);
    assert_eq!(client.try_send(link, b"x"), None);
    flow(&mut client, None, 2, 4).unwrap();
    assert_eq!(client.try_send(link, &[0; 2200]), Some(0));
    assert!(client.is_waiting() && client.try_send(link, b"x").is_none());
    flow(&mut client, None, 1, 9).unwrap();
    assert!(!client.is_waiting());
    assert_eq!(
        [(); 2].map(|()| client.try_send(link, b"x")),
        [Some(1), None]
    );
}
