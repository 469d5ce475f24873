use super::admission::check;
use super::*;
use serde_json::{Value, json};
use std::cell::Cell;
use warren_amqp091::OwnedTable;
use warren_model::author::{Author, Authored, AuthoredChange};
use warren_model::command::{ApplyTo, Binding, DeclareExchange, Destination, ParameterKey};
use warren_model::link::{LinkAction, LinkChange, SHOVEL, UPSTREAM, UPSTREAM_SET};
use warren_model::{Command, SessionId};
use warren_routing::ApplyOutput;

const LIMIT: usize = 10;
const ADMINISTRATOR: Author = Author::Administrator;

fn tenant() -> Author {
    Author::Internal("tenant".into())
}

fn apply(table: &mut Table, command: Command) {
    table.apply(table.index() + 1, &[command], &mut ApplyOutput::default());
}

fn put(table: &mut Table, author: Author, change: AuthoredChange) {
    apply(table, Command::Authored(Authored { author, change }.into()));
}

fn key(component: &str, name: &str) -> ParameterKey {
    ParameterKey {
        vhost: "v".into(),
        component: component.into(),
        name: name.into(),
    }
}

fn parameter(component: &str, name: &str, value: Value) -> AuthoredChange {
    AuthoredChange::Parameter(key(component, name), value.to_string())
}

fn upstream(name: &str) -> AuthoredChange {
    parameter(UPSTREAM, name, json!({"uri": "amqp:///other"}))
}

fn shovel(name: &str) -> AuthoredChange {
    let value =
        json!({"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b"});
    parameter(SHOVEL, name, value)
}

/// Returns the set `s`, which federates `members` exchanges of the upstream `u`.
fn set(members: usize) -> AuthoredChange {
    let member = |number| json!({"upstream": "u", "exchange": format!("e{number}")});
    parameter(UPSTREAM_SET, "s", (0..members).map(member).collect())
}

fn policy(name: &str, pattern: &str, set: &str) -> AuthoredChange {
    policy_with(name, pattern, "federation-upstream-set", set)
}

fn policy_with(name: &str, pattern: &str, key: &str, value: &str) -> AuthoredChange {
    let mut definition = OwnedTable::new();
    definition.put(key, value);
    AuthoredChange::Policy(Policy {
        vhost: "v".into(),
        operator: false,
        name: name.into(),
        pattern: pattern.into(),
        apply_to: ApplyTo::All,
        priority: 0,
        definition: definition.to_bytes(),
    })
}

fn declare(table: &mut Table, name: &str) {
    let exchange = DeclareExchange {
        vhost: "v".into(),
        name: name.into(),
        kind: "fanout".into(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: Vec::new(),
    };
    apply(table, Command::DeclareExchange(exchange));
}

/// Returns a table with the upstream `u`, which has no author, and the exchanges `x0` to `x4`.
fn table() -> Table {
    let (mut table, cluster, shards) = (Table::new(), 1, 1);
    apply(&mut table, Command::BootstrapCluster { cluster, shards });
    apply(&mut table, Command::PutVhost { name: "v".into() });
    apply(&mut table, upstream("u").into());
    for number in 0..5 {
        declare(&mut table, &format!("x{number}"));
    }
    table
}

async fn plan_of(table: &Table) -> Plan {
    Plan::new(|| table, None, LIMIT).await
}

/// Returns the numbers of valid and of failed links.
fn counts(plan: &Plan) -> (usize, usize) {
    let valid = plan.links.values().filter(|link| link.definition.is_ok());
    let valid = valid.count();
    (valid, plan.links.len() - valid)
}

async fn try_put(table: &Table, author: Author, change: AuthoredChange) -> Result<(), LimitError> {
    check(|| table, LIMIT, &author, &change).await
}

#[tokio::test]
async fn policy_that_changes_during_a_plan_keeps_its_objects_and_its_author() {
    let [mut before, mut after] = [table(), table()];
    put(&mut before, ADMINISTRATOR, policy("p", "^x0$", "all"));
    put(&mut after, tenant(), policy("p", "^x1$", "all"));
    let current = Cell::new(&before);
    let plan = Plan::new(|| current.replace(&after), Some("v"), LIMIT).await;
    let [(id, link)] = Vec::from_iter(&plan.links)[..] else {
        panic!("expected one link");
    };
    assert_eq!((id.name.as_str(), &link.authority.authors), ("x0", &vec![]));
}

#[tokio::test]
async fn links_are_limited_if_any_author_is_not_an_administrator() {
    for limited in 0..4 {
        let mut table = table();
        let changes = [upstream("u"), set(200), policy("p", "^x", "s")];
        for (index, change) in changes.into_iter().enumerate() {
            let is_limited = index == limited;
            put(
                &mut table,
                if is_limited { tenant() } else { ADMINISTRATOR },
                change,
            );
        }
        let expected = if limited < 3 { (LIMIT, 1) } else { (1000, 0) };
        assert_eq!(counts(&plan_of(&table).await), expected, "{limited}");
    }
}

#[tokio::test]
async fn links_without_authors_are_planned_beyond_the_limit() {
    let mut table = table();
    apply(&mut table, set(20).into());
    put(&mut table, tenant(), policy("a", "^x0$", "s"));
    apply(&mut table, policy("b", "^x[1-4]$", "s").into());
    assert_eq!(counts(&plan_of(&table).await), (LIMIT + 80, 1));
}

#[tokio::test]
async fn link_that_is_left_out_is_reported_and_not_removed() {
    let mut table = table();
    put(&mut table, tenant(), set(2));
    put(&mut table, tenant(), policy("p", "^x", "s"));
    let complete = plan_of(&table).await;
    assert_eq!(counts(&complete), (LIMIT, 0));

    declare(&mut table, "x");
    let plan = plan_of(&table).await;
    let (failed, link) = plan.links.last_key_value().unwrap();
    assert_eq!((&*failed.name, &*failed.upstream_name), ("x4", "e0"));
    assert_eq!(link.definition, Err(DefinitionError::over_limit(LIMIT)));
    assert_ne!(link.runner, Runner::Paused);
    let left_out = complete.links.last_key_value().unwrap().0;
    assert!(!plan.links.contains_key(left_out) && !plan.is_removed(left_out));

    put(&mut table, tenant(), policy("p", "^x$", "s"));
    assert!(plan_of(&table).await.is_removed(left_out));
}

#[tokio::test]
async fn change_is_refused_exactly_if_the_plan_would_exceed_the_limit() {
    let start = || {
        let mut table = table();
        put(&mut table, tenant(), set(2));
        put(&mut table, tenant(), policy("p", "^x[0-2]$", "s"));
        put(&mut table, ADMINISTRATOR, policy("q", "^x[34]$", "all"));
        for name in ["a", "b", "c"] {
            put(&mut table, tenant(), shovel(name));
        }
        table
    };
    let resume = AuthoredChange::Link(LinkChange {
        parameter: key(UPSTREAM, "u"),
        action: LinkAction::Resume {
            value: json!({"uri": "amqp:///other"}).to_string(),
        },
    });
    // Nine limited links exist.
    for (change, exceeds) in [
        (shovel("d"), false),
        (upstream("w"), true),
        (resume, true),
        (set(2), false),
        (set(3), true),
        (policy("p", "^x[0-3]$", "s"), true),
        (policy("q", "^x3$", "all"), false),
        (policy("q", "^x[34]$", "all"), true),
        // The first name wins, so this policy applies to nothing.
        (policy("r", "^x", "s"), false),
        (policy("a", "^x", "s"), true),
    ] {
        let mut table = start();
        let expected = if exceeds {
            Err(LimitError::TooManyLinks(LIMIT))
        } else {
            Ok(())
        };
        assert_eq!(
            try_put(&table, tenant(), change.clone()).await,
            expected,
            "{change:?}"
        );
        assert_eq!(try_put(&table, ADMINISTRATOR, change.clone()).await, Ok(()));
        put(&mut table, tenant(), change.clone());
        assert_eq!(
            counts(&plan_of(&table).await).1,
            usize::from(exceeds),
            "{change:?}"
        );
    }
}

#[tokio::test]
async fn virtual_host_over_the_limit_accepts_only_edits() {
    let mut table = table();
    put(&mut table, tenant(), set(20));
    put(&mut table, tenant(), policy("p", "^x", "s"));
    assert_eq!(try_put(&table, tenant(), set(10)).await, Ok(()));
    let refused = Err(LimitError::TooManyLinks(LIMIT));
    assert_eq!(try_put(&table, tenant(), shovel("new")).await, refused);
}

#[tokio::test]
async fn large_upstream_is_refused_unless_an_administrator_sets_it() {
    let table = table();
    for (uri, expected) in [
        (json!(vec!["amqp://"; 16]), Ok(())),
        (json!(vec!["amqp://"; 17]), Err(LimitError::TooManyUris)),
        (
            json!("amqp://u:p@h?shared_connection=a"),
            Err(LimitError::SharedConnection),
        ),
        (
            json!(format!("amqp://u:{}@h", "p".repeat(8192))),
            Err(LimitError::TooLarge),
        ),
    ] {
        let change = parameter(UPSTREAM, "u", json!({ "uri": uri }));
        assert_eq!(try_put(&table, tenant(), change.clone()).await, expected);
        assert_eq!(try_put(&table, ADMINISTRATOR, change).await, Ok(()));
    }
}

#[tokio::test]
async fn link_of_a_deleted_policy_is_removed_although_others_are_left_out() {
    let mut table = table();
    put(&mut table, tenant(), set(20));
    put(&mut table, tenant(), policy("p", "^x0$", "s"));
    put(&mut table, ADMINISTRATOR, policy("q", "^x4$", "all"));
    let (id, link) = plan_of(&table).await.links.pop_last().unwrap();
    assert_eq!((id.name.as_str(), link.authority.is_limited), ("x4", false));
    put(&mut table, ADMINISTRATOR, policy("q", "^$", "all"));
    assert!(plan_of(&table).await.is_removed(&id));
}

#[tokio::test]
async fn link_counts_more_if_its_exchange_has_many_bindings() {
    let mut table = table();
    put(&mut table, tenant(), set(5));
    put(&mut table, tenant(), policy("p", "^x0$", "s"));
    for number in 0..600 {
        let binding = Binding {
            vhost: "v".into(),
            source: "x0".into(),
            destination: Destination::Exchange("x1".into()),
            key: format!("{number:0128}").into(),
            arguments: Vec::new(),
            session: SessionId::default(),
        };
        apply(&mut table, Command::Bind(binding));
    }
    assert_eq!(counts(&plan_of(&table).await), (LIMIT / 3, 1));
    put(&mut table, tenant(), set(3));
    let refused = Err(LimitError::TooManyLinks(LIMIT));
    assert_eq!(try_put(&table, tenant(), set(4)).await, refused);
}

#[tokio::test]
async fn definitions_without_links_are_limited_too() {
    let mut table = table();
    let by_pattern =
        |name: &str, text| policy_with(name, "^$", "federation-upstream-pattern", text);
    let costly = by_pattern("p", r"\pL{200}");
    assert_eq!(
        try_put(&table, tenant(), costly).await,
        Err(LimitError::Pattern)
    );
    assert_eq!(
        try_put(&table, tenant(), set(10_000)).await,
        Err(LimitError::SetsTooLarge)
    );
    for number in 0..16 {
        put(
            &mut table,
            tenant(),
            by_pattern(&number.to_string(), "^eu-"),
        );
    }
    let refused = Err(LimitError::TooManyDefinitions(LIMIT));
    assert_eq!(try_put(&table, tenant(), upstream("w")).await, refused);
    assert_eq!(
        try_put(&table, tenant(), by_pattern("0", r"^\w+-\d+$")).await,
        Ok(())
    );
    let another = check(|| &table, 100, &tenant(), &by_pattern("p", "a")).await;
    assert_eq!(another, Err(LimitError::Pattern));
}
