//! Tests of parsing requests and of choosing statuses, without a host.

use super::*;
use warren_amqp10::Sections;
use warren_model::command::{Binding, Destination};
use warren_model::{Incarnation, NodeId, Refusal, SessionId};

const NULL_BODY: &[u8] = &[0x00, 0x53, 0x77, 0x40];
const SCOPE: Scope<'static> = Scope {
    vhost: "/",
    session: SessionId {
        node: NodeId(1),
        incarnation: Incarnation(1),
        number: 1,
    },
};

/// Encodes a request without a body section.
fn request(method: &str, path: &str) -> Vec<u8> {
    let [to, subject] = [path, method].map(|text| Value::String(text.as_bytes()));
    let mut message = Vec::new();
    Encoder::new(&mut message)
        .descriptor(SectionKind::Properties.descriptor())
        .fields(&[Value::Uuid([7; 16]), Value::Null, to, subject]);
    message
}

fn declaration(fill_arguments: impl FnOnce(&mut Encoder<'_>)) -> Vec<u8> {
    let mut message = request("PUT", "/queues/q");
    Encoder::new(&mut message)
        .descriptor(SectionKind::Value.descriptor())
        .map(|body| body.string("arguments").map(fill_arguments));
    message
}

/// Returns the response to a request whose action, if it has one, succeeds.
fn response(message: &[u8]) -> Vec<u8> {
    let mut request = ManagementRequest::parse(message, SCOPE);
    request.complete(Completion::Done).unwrap().message
}

fn status(message: &[u8]) -> u16 {
    let response = response(message);
    let [_, _, _, subject] = Sections::parse(&response).unwrap().properties.fields();
    subject.as_str().unwrap().parse().unwrap()
}

#[test]
fn request_without_body_section_gets_a_correlated_response() {
    let response = response(&request("DELETE", "/exchanges/x"));
    let sections = Sections::parse(&response).unwrap();
    let [_, _, _, subject, _, correlation_id] = sections.properties.fields();
    assert_eq!(subject, Value::String(b"204"));
    assert_eq!(correlation_id, Value::Uuid([7; 16]));
    assert_eq!(sections.body.encoded, NULL_BODY);
}

#[test]
fn body_may_precede_the_properties() {
    let message = [NULL_BODY, &request("DELETE", "/exchanges/x")].concat();
    assert_eq!(status(&message), 204);
}

#[test]
fn damaged_request_gets_a_valid_response() {
    let message = declaration(|arguments| {
        arguments.string("x-max-length").value(Value::Long(5));
    });
    for at in 0..message.len() {
        assert!([204, 400].contains(&status(&message[..at])));
        for byte in 0..=u8::MAX {
            let mut damaged = message.clone();
            damaged[at] = byte;
            assert!([204, 400, 404].contains(&status(&damaged)));
        }
    }
}

#[test]
fn arguments_that_expand_without_bound_are_refused() {
    let billions_of_nulls = [0xf0, 0, 0, 0, 5, 0xff, 0xff, 0xff, 0xff, 0x40];
    let message = declaration(|arguments| {
        arguments.string("a").raw(&billions_of_nulls);
    });
    assert_eq!(status(&message), 400);
}

#[test]
fn location_selects_its_own_binding() {
    let ends = Binding {
        vhost: "/".into(),
        source: "a;b=c".into(),
        destination: Destination::Exchange("d/e?f".into()),
        key: "+ %é".into(),
        arguments: Vec::new(),
        session: SCOPE.session,
    };
    let route = |arguments: &[u8]| {
        let path = bindings::location(&ends, arguments);
        SCOPE.route("DELETE", &path, Value::Null).unwrap()
    };
    assert_eq!(route(b"").0, Some(Action::Unbind(ends.clone())));
    let Purpose::FindBinding(parsed, hash) = route(&[2]).1 else {
        panic!("the arguments must be looked up");
    };
    let unbind = |found| bindings::unbind_by_hash(parsed.clone(), found, &hash);
    assert_eq!(unbind(vec![vec![], vec![1]]), Action::Barrier);
    let arguments = vec![2];
    let expected = Action::Unbind(Binding { arguments, ..ends });
    assert_eq!(unbind(vec![vec![1], vec![2]]), expected);
}

#[test]
fn outage_is_not_reported_as_absence_or_conflict() {
    let status = |refusal, purpose| RequestError::refused(refusal, &purpose).status;
    assert_eq!(status(Refusal::queue_deleted(), Purpose::CountQueue), 404);
    assert_eq!(status(Refusal::queue_down(), Purpose::CountQueue), 400);
    assert_eq!(status(Refusal::new(320, ""), Purpose::Declare), 503);
    assert_eq!(status(Refusal::new(506, ""), Purpose::Declare), 503);
}

#[test]
fn queue_flags_have_the_two_byte_encoding() {
    let queue = response::Content::Queue(warren_session_host::QueueStatus::default(), None);
    let encoded = queue.encode(&[0x40], "/");
    for flag in [&b"durable\x56\0"[..], b"auto_delete\x56\x01"] {
        assert!(encoded.windows(flag.len()).any(|bytes| bytes == flag));
    }
}
