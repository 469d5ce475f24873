//! Tests of headers exchanges, based on scenario A07 and RabbitMQ's documentation.

use crate::world::{TableFixture, args, binding, delete_queue, text};
use proptest::prelude::*;
use warren_amqp091::{OwnedTable, OwnedValue};
use warren_model::Command;
use warren_model::command::Binding;
use warren_routing::RouteError;

fn world(bindings: &[(&str, Vec<u8>)]) -> TableFixture {
    let mut world = TableFixture::new();
    world.exchange("h", "headers");
    for (queue, arguments) in bindings {
        world.queue(queue);
        world.bind_with("h", "", queue, arguments.clone());
    }
    world
}

const ONE: OwnedValue = OwnedValue::I32(1);

#[test]
fn integer_header_matches_any_width_but_no_other_type() {
    let world = world(&[("q", args([("x-match", text("all")), ("n", ONE)]))]);
    let integers = [
        OwnedValue::I8(1),
        OwnedValue::U8(1),
        OwnedValue::I16(1),
        OwnedValue::U16(1),
        OwnedValue::I32(1),
        OwnedValue::U32(1),
        OwnedValue::I64(1),
        OwnedValue::L64(1),
    ];
    for value in integers {
        assert_eq!(
            world.route_headers("h", &args([("n", value.clone())])),
            ["q"],
            "{value:?}"
        );
    }
    let others = [
        text("1"),
        OwnedValue::Bool(true),
        OwnedValue::F64(1.0),
        OwnedValue::Timestamp(1),
        OwnedValue::Void,
        OwnedValue::I64(2),
    ];
    for value in others {
        assert!(
            world
                .route_headers("h", &args([("n", value.clone())]))
                .is_empty(),
            "{value:?}"
        );
    }
    assert!(world.route_headers("h", &[]).is_empty());
    assert!(!world.cacheable("h"));
}

#[test]
fn x_match_defaults_to_all() {
    let world = world(&[("q", args([("n", ONE), ("m", ONE)]))]);
    assert_eq!(
        world.route_headers("h", &args([("m", ONE), ("n", ONE), ("o", ONE)])),
        ["q"]
    );
    assert!(world.route_headers("h", &args([("n", ONE)])).is_empty());
}

#[test]
fn x_match_any_requires_one_match() {
    let world = world(&[(
        "q",
        args([
            ("x-match", text("any")),
            ("a", ONE),
            ("b", OwnedValue::I32(2)),
        ]),
    )]);
    assert_eq!(world.route_headers("h", &args([("a", ONE)])), ["q"]);
    assert_eq!(
        world.route_headers("h", &args([("b", OwnedValue::I32(2))])),
        ["q"]
    );
    assert!(
        world
            .route_headers("h", &args([("a", OwnedValue::I32(2)), ("b", ONE)]))
            .is_empty()
    );
    assert!(world.route_headers("h", &[]).is_empty());
}

#[test]
fn x_headers_are_compared_only_in_with_x_modes() {
    let arguments = |mode: &str| args([("x-match", text(mode)), ("x-k", ONE), ("a", ONE)]);
    let world = world(&[
        ("all", arguments("all")),
        ("all-with-x", arguments("all-with-x")),
        (
            "any-with-x",
            args([("x-match", text("any-with-x")), ("x-k", ONE)]),
        ),
        ("any", args([("x-match", text("any")), ("x-k", ONE)])),
    ]);
    assert_eq!(world.route_headers("h", &args([("a", ONE)])), ["all"]);
    assert_eq!(
        world.route_headers("h", &args([("a", ONE), ("x-k", ONE)])),
        ["all", "all-with-x", "any-with-x"]
    );
    assert_eq!(
        world.route_headers("h", &args([("x-match", text("any")), ("x-k", ONE)])),
        ["any-with-x"],
        "x-match itself is never compared"
    );
}

#[test]
fn empty_conditions_match_with_all_but_not_with_any() {
    let world = world(&[
        ("all", Vec::new()),
        ("any", args([("x-match", text("any"))])),
    ]);
    assert_eq!(world.route_headers("h", &[]), ["all"]);
    assert_eq!(
        world.route_raw("h", &[b"k"], &[]).unwrap(),
        ["all"],
        "no properties at all"
    );
}

#[test]
fn void_argument_requires_only_presence() {
    let world = world(&[("q", args([("a", OwnedValue::Void)]))]);
    for value in [ONE, text("x"), OwnedValue::Void, OwnedValue::Bool(false)] {
        assert_eq!(world.route_headers("h", &args([("a", value)])), ["q"]);
    }
    assert!(world.route_headers("h", &args([("b", ONE)])).is_empty());
}

#[test]
fn string_matches_byte_array_with_the_same_bytes() {
    let bytes = OwnedValue::Bytes(b"invoice".to_vec());
    for (bound, sent) in [(text("invoice"), bytes.clone()), (bytes, text("invoice"))] {
        let world = world(&[("q", args([("kind", bound)]))]);
        assert_eq!(world.route_headers("h", &args([("kind", sent)])), ["q"]);
    }
}

#[test]
fn every_type_compares_by_value() {
    let nested = |n: i32| {
        OwnedValue::Table(
            [("k", OwnedValue::Array(vec![OwnedValue::I32(n), text("s")]))]
                .into_iter()
                .collect::<OwnedTable>(),
        )
    };
    let pairs = [
        (text("a"), text("b")),
        (OwnedValue::Bytes(vec![1]), OwnedValue::LongStr(vec![2])),
        (OwnedValue::Bool(true), OwnedValue::Bool(false)),
        (OwnedValue::F64(1.5), OwnedValue::F64(1.25)),
        (OwnedValue::Timestamp(5), OwnedValue::I64(5)),
        (
            OwnedValue::Decimal { scale: 1, value: 2 },
            OwnedValue::Decimal { scale: 2, value: 2 },
        ),
        (nested(1), nested(2)),
        (
            OwnedValue::Array(vec![]),
            OwnedValue::Array(vec![OwnedValue::Void]),
        ),
    ];
    for (expected, other) in pairs {
        let world = world(&[("q", args([("a", expected.clone())]))]);
        assert_eq!(
            world.route_headers("h", &args([("a", expected.clone())])),
            ["q"],
            "{expected:?}"
        );
        assert!(
            world
                .route_headers("h", &args([("a", other.clone())]))
                .is_empty(),
            "{expected:?} is not {other:?}"
        );
    }
    let world = world(&[("q", args([("a", OwnedValue::F32(1.5))]))]);
    assert_eq!(
        world.route_headers("h", &args([("a", OwnedValue::F64(1.5))])),
        ["q"],
        "both floats are one class"
    );
}

#[test]
fn unbind_removes_only_its_own_conditions() {
    let mut world = world(&[
        ("a", args([("k", text("a"))])),
        ("b", args([("k", text("b"))])),
        ("c", args([("k", text("c"))])),
    ]);
    for queue in ["a", "b", "c"] {
        assert_eq!(
            world.route_headers("h", &args([("k", text(queue))])),
            [queue]
        );
    }
    world.run_ok(Command::Unbind(Binding {
        arguments: args([("k", text("a"))]),
        ..binding("h", "", "a")
    }));
    assert!(
        world
            .route_headers("h", &args([("k", text("a"))]))
            .is_empty()
    );
    for queue in ["b", "c"] {
        assert_eq!(
            world.route_headers("h", &args([("k", text(queue))])),
            [queue]
        );
    }
    world.assert_consistent();
}

#[test]
fn invalid_x_match_is_refused_and_not_stored() {
    let mut world = world(&[("q", Vec::new())]);
    let mut refusal = |value: OwnedValue| {
        let refused = world.run_refused(Command::Bind(Binding {
            arguments: args([("x-match", value)]),
            ..binding("h", "", "q")
        }));
        assert_eq!(refused.code, 406);
        refused.text
    };
    assert_eq!(
        refusal(text("some")),
        "Invalid x-match field value <<\"some\">>; expected all, any, all-with-x, or any-with-x"
    );
    assert_eq!(
        refusal(ONE),
        "Invalid x-match field type signedint (value 1); expected longstr"
    );
    assert_eq!(world.binding_count(), 1);
}

#[test]
fn malformed_properties_fail_only_if_exchange_reads_them() {
    let mut world = world(&[("q", Vec::new())]);
    world.bind("amq.direct", "k", "q");
    let broken = [0x20, 0x00, 0, 0, 0, 9];
    assert_eq!(
        world.route_raw("h", &[b"k"], &broken),
        Err(RouteError::BadProperties)
    );
    assert_eq!(
        world.route_raw("amq.direct", &[b"k"], &broken).unwrap(),
        ["q"]
    );
}

/// Values that are equal across types, or that are nearly so.
fn value() -> impl Strategy<Value = OwnedValue> {
    let nested = |value| {
        let mut table = OwnedTable::new();
        table.put("k", value);
        OwnedValue::Table(table)
    };
    prop::sample::select(vec![
        OwnedValue::Void,
        OwnedValue::Bool(true),
        ONE,
        OwnedValue::U8(1),
        OwnedValue::I8(-1),
        OwnedValue::I64(-1),
        OwnedValue::Timestamp(1),
        OwnedValue::F32(0.0),
        OwnedValue::F64(-0.0),
        OwnedValue::F64(f64::NAN),
        text("1"),
        OwnedValue::Bytes(b"1".to_vec()),
        OwnedValue::Array(vec![ONE]),
        OwnedValue::Array(vec![OwnedValue::U8(1)]),
        nested(text("1")),
        nested(OwnedValue::Bytes(b"1".to_vec())),
    ])
}

/// Returns an encoded table, which may repeat a key.
fn entries(count_max: usize) -> impl Strategy<Value = Vec<u8>> {
    let key = prop::sample::select(vec!["a", "b", "c", "x-d", "BCC"]);
    let entry = (key, value()).prop_map(|entry| args([entry]));
    prop::collection::vec(entry, 0..=count_max).prop_map(|entries| entries.concat())
}

fn arguments() -> impl Strategy<Value = Vec<u8>> {
    let mode = prop::sample::select(vec!["all", "any", "all-with-x", "any-with-x"]);
    (mode, entries(3)).prop_map(|(mode, rest)| [args([("x-match", text(mode))]), rest].concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// An exchange with one binding does not use its index.
    #[test]
    fn indexed_exchange_routes_as_its_bindings_do_alone(
        bindings in prop::collection::vec((arguments(), any::<bool>()), 40),
        messages in prop::collection::vec(entries(5), 20),
    ) {
        let mut world = world(&[]);
        let mut kept = Vec::new();
        for (number, (arguments, _)) in bindings.iter().enumerate() {
            let name = format!("{number:02}");
            world.queue(&name).exchange(&name, "headers");
            for exchange in ["h", &name] {
                world.bind_with(exchange, "", &name, arguments.clone());
            }
        }
        for (number, (_, is_kept)) in bindings.iter().enumerate() {
            let name = format!("{number:02}");
            match *is_kept || number % 2 == 0 {
                true => kept.push(name),
                false => drop(world.run(delete_queue(&name))),
            }
        }
        for message in &messages {
            let alone = kept.iter().flat_map(|name| world.route_headers(name, message));
            prop_assert_eq!(world.route_headers("h", message), Vec::from_iter(alone));
        }
    }
}
