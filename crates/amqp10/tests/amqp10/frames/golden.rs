//! Compares the codec with the frames in `proton.txt`, which Qpid Proton 0.37 wrote.

use super::exercise::encoded;
use super::{decode, performative};
use warren_amqp10::*;

pub fn frames() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    include_str!("proton.txt").lines().map(|line| {
        let (name, hex) = line.split_once(' ').unwrap();
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        (name, (0..hex.len()).step_by(2).map(byte).collect())
    })
}

fn frame(name: &str) -> Vec<u8> {
    frames().find(|(other, _)| *other == name).unwrap().1
}

fn check(name: &str, expected: Performative<'_>) {
    assert_eq!(performative(&frame(name)), expected);
}

fn map() -> OwnedMap {
    OwnedMap::new(|map| _ = map.symbol("k").string("v"))
}

fn error(info: &OwnedMap) -> Option<AmqpError<'_>> {
    Some(AmqpError {
        info: info.elements(),
        ..AmqpError::new(condition::NOT_FOUND, "gone")
    })
}

#[test]
fn sasl_frames_decode() {
    let mechanisms = Symbols::new(&["ANONYMOUS"]);
    let init = SaslInit {
        mechanism: "ANONYMOUS",
        initial_response: Some(b"anonymous"),
        hostname: None,
    };
    for (name, expected) in [
        (
            "mechanisms",
            Sasl::Mechanisms(SaslMechanisms { mechanisms }),
        ),
        ("init", Sasl::Init(init)),
        ("outcome", Sasl::Outcome(SaslOutcome::default())),
    ] {
        assert_eq!(decode(&frame(name)).body, FrameBody::Sasl(expected));
    }
}

#[test]
fn connection_and_session_frames_decode() {
    let map = map();
    let defaults = Open {
        max_frame_size: u32::MAX,
        channel_max: 7,
        ..Open::default()
    };
    check("open-defaults", Performative::Open(defaults));
    let open = Open {
        container_id: "client",
        hostname: Some("vhost:v"),
        max_frame_size: 4096,
        idle_time_out: Some(5000),
        offered_capabilities: Symbols::new(&["A", "B"]),
        desired_capabilities: Symbols::new(&["C"]),
        properties: map.elements(),
        ..defaults
    };
    check("open", Performative::Open(open));
    let begin = Begin {
        incoming_window: 10,
        outgoing_window: 77,
        handle_max: u32::MAX,
        ..Begin::default()
    };
    check("begin", Performative::Begin(begin));
    check("end", Performative::End(End::default()));
    check("close", Performative::Close(Close { error: error(&map) }));
}

#[test]
fn attach_decodes_with_its_termini() {
    let map = map();
    let source = Source {
        address: Some("/queues/q"),
        durable: 1,
        expiry_policy: Some("never"),
        timeout: 9,
        distribution_mode: Some("copy"),
        filter: map.elements(),
        outcomes: Symbols::new(&["amqp:accepted:list"]),
        capabilities: Symbols::new(&["C"]),
        ..Source::default()
    };
    let target = Target {
        dynamic: true,
        dynamic_node_properties: map.elements(),
        capabilities: Symbols::new(&["T"]),
        ..Target::default()
    };
    let attach = Attach {
        name: "r",
        role: Role::Receiver,
        snd_settle_mode: SenderSettleMode::Unsettled,
        rcv_settle_mode: ReceiverSettleMode::Second,
        source: Some(source),
        target: Some(AttachTarget::Node(target)),
        initial_delivery_count: Some(0),
        max_message_size: Some(1000),
        properties: map.elements(),
        ..Attach::default()
    };
    check("attach", Performative::Attach(attach.into()));
    assert_eq!(OwnedAttach::new(&attach).get(), attach);
}

#[test]
fn link_frames_decode() {
    let drain = Flow {
        next_incoming_id: Some(0),
        incoming_window: 10,
        outgoing_window: 77,
        handle: Some(0),
        delivery_count: Some(0),
        link_credit: Some(5),
        drain: true,
        ..Flow::default()
    };
    check("drain", Performative::Flow(drain));
    let transfer = Transfer {
        delivery_id: Some(4),
        delivery_tag: Some(b"t4"),
        message_format: Some(0),
        ..Transfer::default()
    };
    let partial = Transfer {
        more: true,
        ..transfer
    };
    check("transfer-more", Performative::Transfer(partial));
    assert_eq!(decode(&frame("transfer-more")).payload, b"xy");
    let aborted = Transfer {
        settled: Some(true),
        aborted: true,
        ..transfer
    };
    check("transfer-aborted", Performative::Transfer(aborted));
    let detach = Detach {
        closed: true,
        ..Detach::default()
    };
    check("detach", Performative::Detach(detach));
}

#[test]
fn outcomes_decode() {
    let map = map();
    let modified = Modified {
        delivery_failed: true,
        undeliverable_here: false,
        message_annotations: map.elements(),
    };
    for (first, (name, state)) in (0..).zip([
        ("accepted", DeliveryState::Accepted),
        ("released", DeliveryState::Released),
        ("rejected", DeliveryState::Rejected(error(&map))),
        ("modified", DeliveryState::Modified(modified)),
    ]) {
        let disposition = Disposition {
            role: Role::Receiver,
            first,
            settled: true,
            state: Some(state),
            ..Disposition::default()
        };
        check(name, Performative::Disposition(disposition));
    }
}

/// The decoder is lenient, so a round trip alone would not detect a field of the wrong type.
#[test]
fn encoder_writes_the_same_fields_and_types() {
    for (_, theirs) in frames() {
        let ours = encoded(&decode(&theirs));
        assert_eq!(decode(&ours), decode(&theirs));
        let [ours, theirs] = [&ours, &theirs].map(|frame| Value::decode(&frame[8..]).unwrap().0);
        assert_same_types(ours, theirs);
    }
}

fn assert_same_types(ours: Value<'_>, theirs: Value<'_>) {
    match (ours, theirs) {
        (Value::Described(ours), Value::Described(theirs)) => {
            assert_eq!(ours.descriptor(), theirs.descriptor());
            assert_same_types(ours.value(), theirs.value());
        }
        (Value::List(ours) | Value::Array(ours), Value::List(theirs)) => {
            ours.iter()
                .zip(theirs.iter())
                .for_each(|(ours, theirs)| assert_same_types(ours, theirs));
        }
        (Value::Array(ours), Value::Symbol(_)) => assert!(ours.iter().eq([theirs])),
        // Proton writes null for a default.
        (_, Value::Null) => {}
        _ => assert_eq!(ours, theirs),
    }
}
