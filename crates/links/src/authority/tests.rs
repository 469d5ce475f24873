use super::*;
use crate::definition::upstream::{Upstream, with_overrides};
use crate::plan::Federated;
use serde_json::json;
use std::sync::Arc;

/// Returns the names of the authors who restrict the link of a queue.
fn restricting_authors(upstream: &Value, member: &Value) -> Vec<String> {
    let [of_upstream, of_policy, of_set] =
        ["upstream", "policy", "set"].map(|name| Author::Internal(name.into()));
    let authors = FederationAuthors {
        upstream: Some(&of_upstream),
        policy: Some(&of_policy),
        set: &[Some(&of_set)],
    };
    let effective = with_overrides(upstream, member.as_object().unwrap());
    let definition = Definition::Federated(Arc::new(Federated {
        upstream: Upstream::parse(&effective).unwrap(),
        policy: "p".into(),
    }));
    let values = [upstream, &effective];
    let authority = Authority::federated(&authors, LinkKind::Queue, values, Some(&definition));
    let name = |author| match author {
        Author::Internal(name) => name,
        Author::Administrator | Author::External(_) => unreachable!(),
    };
    authority.authors.into_iter().map(name).collect()
}

#[test]
fn author_who_chooses_the_upstream_object_restricts_the_link() {
    let named = json!({"uri": "amqp:///v", "queue": "shared"});
    let all = &["upstream", "policy", "set"][..];
    for (upstream, member, expected) in [
        (&named, json!({}), &["upstream"][..]),
        (&named, json!({"queue": "shared"}), &["upstream"]),
        (&named, json!({"exchange": "x"}), &["upstream"]),
        (&named, json!({"queue": "other"}), &["upstream", "set"]),
        (&named, json!({"trust-user-id": true}), &["upstream", "set"]),
        (&named, json!({"queue": ""}), all),
        (&named, json!({"queue": null}), all),
        (&json!({"uri": "amqp://", "exchange": "x"}), json!({}), all),
        (&json!({"uri": ["amqp://far", "amqp://"]}), json!({}), all),
        (&json!({"uri": "amqp://far"}), json!({}), &["upstream"]),
    ] {
        let found = restricting_authors(upstream, &member);
        assert_eq!(found, expected, "{upstream} {member}");
    }
}

#[test]
fn administrators_and_unknown_authors_do_not_restrict_a_link() {
    let known = Authority::new([Some(&Author::Administrator)], None);
    assert!(known.authors.is_empty() && !known.has_unknown_author);
    let unknown = Authority::new([Some(&Author::Administrator), None], None);
    assert!(unknown.authors.is_empty() && unknown.has_unknown_author);
}

/// A set's author does not count for this key, and an imported set is not validated.
#[test]
fn set_cannot_make_a_link_keep_routes() {
    let member = json!({"keep-route": true});
    let effective = with_overrides(&json!({"uri": "amqp://"}), member.as_object().unwrap());
    assert!(!Upstream::parse(&effective).unwrap().keeps_route);
}
