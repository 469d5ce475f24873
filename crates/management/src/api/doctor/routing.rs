//! Checks for messages that reach no queue, for settings that name a missing exchange, and for
//! bindings that a restart deletes.

use super::arguments::{IgnoredArguments, check_delays};
use super::finding::{Check, Finding, Findings};
use super::policies::SkippedPolicies;
use super::text::{command, connection, count, duration, list};
use crate::api::cluster::availability::Availability;
use crate::auth::access::Access;
use crate::limits::CHUNK_SIZE;
use std::collections::{BTreeMap, BTreeSet};
use warren_node::{Node, UnroutableMessages};
use warren_routing::{BindingFilter, BindingScan, Publish, QueueView, Route, Table};

/// Maximum number of bindings that a check follows from a queue towards its publishers.
pub(super) const FOLLOWED_BINDINGS_MAX: usize = 256;

pub(super) async fn check_unroutable(
    node: &Node,
    cluster: &Availability,
    vhosts: &BTreeSet<String>,
    access: &Access,
    findings: &mut Findings,
) {
    let reported = Vec::from_iter(cluster.running().flat_map(|(_, report)| &report.unroutable));
    for (total, last) in by_exchange(reported, vhosts) {
        let shows_key = access.is_administrator()
            || node
                .access()
                .check_observation(&access.principal, &last.vhost, &last.exchange)
                .await
                .is_ok();
        let table = node.metadata().table().read();
        if !is_optional_broadcast(&last.exchange)
            && let Some(route) = route_without_queues(&table, last)
        {
            findings.add(unroutable(&table, total, last, &route, shows_key));
        }
    }
    let reported = Vec::from_iter(
        cluster
            .running()
            .flat_map(|(_, report)| &report.missing_exchanges),
    );
    for (total, last) in by_exchange(reported, vhosts) {
        if node
            .metadata()
            .table()
            .read()
            .exchange(&last.vhost, &last.exchange)
            .is_none()
        {
            findings.add(missing_exchange(total, last, access.is_administrator()));
        }
    }
}

fn by_exchange<'a>(
    reported: Vec<&'a UnroutableMessages>,
    vhosts: &BTreeSet<String>,
) -> Vec<(u64, &'a UnroutableMessages)> {
    // Each exchange has the total of all nodes, and the most recent message of any node.
    let mut exchanges: BTreeMap<(&str, &str), (u64, &UnroutableMessages)> = BTreeMap::new();
    for messages in reported
        .into_iter()
        .filter(|messages| vhosts.contains(&messages.vhost))
    {
        let key = (messages.vhost.as_str(), messages.exchange.as_str());
        let (total, last) = exchanges.entry(key).or_insert((0, messages));
        *total += messages.count;
        if messages.age_ms < last.age_ms {
            *last = messages;
        }
    }
    exchanges.into_values().collect()
}

fn missing_exchange(total: u64, last: &UnroutableMessages, shows_client: bool) -> Finding {
    let (vhost, exchange) = (&*last.vhost, &*last.exchange);
    let client =
        last.sender
            .as_ref()
            .filter(|_| shows_client)
            .map(|sender| match &sender.connection {
                Some(name) => format!(
                    " by user '{}' on connection {}",
                    sender.user,
                    connection(name, sender.client_name.as_deref())
                ),
                None => format!(" by user '{}'", sender.user),
            });
    let summary = format!(
        "Exchange '{exchange}' does not exist in vhost '{vhost}', but was sent {}, most recently {} ago{}. \
         Such a publish fails, and closes its channel or link.",
        count(total, "message"),
        duration(last.age_ms / 1000),
        client.unwrap_or_default(),
    );
    let remedy = format!(
        "Declare the exchange, or correct its name or the virtual host in the publisher. {} lists the exchanges.",
        command("exchange list", vhost, &[])
    );
    Finding::warning(Check::ExchangeMissing, summary, remedy)
        .on_exchange(vhost, exchange)
        .with_weight(total)
}

/// Returns whether messages without a receiver are normal for an exchange. Celery publishes events,
/// control commands and their replies whether or not a monitor, a worker or a caller is listening.
fn is_optional_broadcast(exchange: &str) -> bool {
    exchange == "celeryev" || exchange.ends_with(".pidbox")
}

/// Routes the last key again, so that the finding disappears as soon as the binding is fixed. The
/// message's headers are not known. Returns `None` if the key reaches a queue.
fn route_without_queues(table: &Table, last: &UnroutableMessages) -> Option<Route> {
    let publish = Publish {
        vhost: &last.vhost,
        exchange: last.exchange.as_bytes(),
        routing_keys: &[last.routing_key.as_bytes()],
        mqtt_topic: None,
        properties: &[0, 0],
    };
    let mut route = Route::default();
    (table.route(&publish, &mut route).is_ok() && route.queues.is_empty()).then_some(route)
}

fn unroutable(
    table: &Table,
    total: u64,
    last: &UnroutableMessages,
    route: &Route,
    shows_key: bool,
) -> Finding {
    let (vhost, exchange) = (&*last.vhost, &*last.exchange);
    let (key, with_key) = match shows_key {
        true => (
            &*last.routing_key,
            format!(" with routing key '{}'", last.routing_key),
        ),
        false => ("KEY", String::new()),
    };
    let (subject, cause, fix) = match exchange {
        "" => (
            "The default exchange".to_owned(),
            "No queue has that name.".to_owned(),
            "Declare the queue, or correct the publisher's routing key.",
        ),
        _ => (
            format!("Exchange '{exchange}'"),
            describe_bindings(table, vhost, exchange),
            match route.reads_message {
                true => {
                    "Correct the binding or the publisher's headers, or add an alternate exchange."
                }
                false => {
                    "Correct the binding or the publisher's routing key, or add an alternate exchange."
                }
            },
        ),
    };
    let summary = format!(
        "{subject} in vhost '{vhost}' routed {} to no queue, most recently {} ago{with_key}. {cause}",
        count(total, "message"),
        duration(last.age_ms / 1000),
    );
    let remedy = if route.reads_message {
        format!(
            "{fix} {} shows the headers of new messages. Give each of them to {}, which shows how \
             they are compared.",
            command(
                "exchange watch --columns event,properties.headers",
                vhost,
                &[exchange]
            ),
            command(
                "routing explain --header NAME=VALUE",
                vhost,
                &[exchange, key]
            ),
        )
    } else {
        let explain = command("routing explain", vhost, &[exchange, key]);
        format!("{fix} {explain} shows how the key is routed.")
    };
    Finding::warning(Check::UnroutableMessages, summary, remedy)
        .on_exchange(vhost, exchange)
        .with_weight(total)
}

/// Names an exchange's binding keys, which usually reveals a mistake in one of them.
fn describe_bindings(table: &Table, vhost: &str, exchange: &str) -> String {
    let mut scan = BindingScan::new(vhost, BindingFilter::From(exchange));
    let has_more = table.copy_bindings(&mut scan, CHUNK_SIZE);
    let bindings = scan.into_bindings();
    let keys = bindings.iter().map(|b| String::from_utf8_lossy(&b.key));
    let keys: BTreeSet<String> = keys.map(|key| format!("'{key}'")).collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    let matches_headers = table
        .exchange(vhost, exchange)
        .is_some_and(|e| e.kind == "headers");
    match keys[..] {
        _ if has_more => "None of its bindings leads to a queue.".to_owned(),
        [] => "It has no bindings.".to_owned(),
        _ if matches_headers => "It routes by headers.".to_owned(),
        [only] => format!("Its only binding key is {only}."),
        _ => format!("Its binding keys are {}.", list(&keys)),
    }
}

/// The objects that refer to each exchange: their number, and the first one's name. One
/// policy may affect thousands of objects, which is still one mistake.
#[derive(Default)]
struct ExchangeReferrers(BTreeMap<String, (u64, String)>);

impl ExchangeReferrers {
    fn add_if_missing(&mut self, table: &Table, vhost: &str, exchange: &str, referrer: &str) {
        if table.exchange(vhost, exchange).is_none() {
            self.add(exchange, referrer);
        }
    }

    /// Adds the exchanges that lead to a queue, and that a restart deletes without it.
    fn add_non_durable_sources(&mut self, table: &Table, queue: &QueueView<'_>) {
        if queue.durable && queue.exclusive.is_none() && table.exchange_keepers().is_empty() {
            let sources = table.exchanges_leading_to(queue.id, FOLLOWED_BINDINGS_MAX);
            for source in sources.iter().filter(|source| !source.durable) {
                self.add(source.name, queue.name);
            }
        }
    }

    fn add(&mut self, exchange: &str, referrer: &str) {
        let entry = self.0.entry(exchange.to_owned());
        entry.or_insert_with(|| (0, referrer.to_owned())).0 += 1;
    }
}

/// Names the first of `number` objects, and counts the others.
pub(super) fn describe_referrers(noun: &str, first: &str, number: u64) -> String {
    match number {
        1 => format!("{noun} '{first}'"),
        _ => format!("{noun} '{first}' and {} more", number - 1),
    }
}

/// The places to which a virtual host sends dead letters and unroutable messages.
#[derive(Default)]
pub(super) struct Fallbacks {
    /// Dead-letter and alternate exchanges.
    exchanges: BTreeSet<String>,
    /// The queues that get dead letters through the default exchange.
    queues: BTreeSet<Vec<u8>>,
}

impl Fallbacks {
    /// Returns whether such messages may reach the queue. Their keys are not known in advance.
    pub(super) fn lead_to(&self, table: &Table, queue: &QueueView<'_>) -> bool {
        let sources = table.exchanges_leading_to(queue.id, FOLLOWED_BINDINGS_MAX);
        self.queues.contains(queue.name.as_bytes())
            || sources
                .iter()
                .any(|source| self.exchanges.contains(source.name))
    }
}

/// Runs the checks that visit every queue and exchange of a virtual host.
pub(super) async fn check_objects(
    node: &Node,
    vhost: &str,
    ignored: &mut IgnoredArguments,
    findings: &mut Findings,
) -> Fallbacks {
    let (mut fallbacks, mut missing) = (Fallbacks::default(), ExchangeReferrers::default());
    let (mut non_durable, mut skipped) = (ExchangeReferrers::default(), SkippedPolicies::default());
    scan_by_name(node, |table, after| {
        let queues = table.queues_after(vhost, after).take(CHUNK_SIZE);
        let queues = queues.inspect(|queue| {
            let settings = table.queue_settings(queue);
            ignored.add_queue(queue, &settings, table.level());
            skipped.add_queue(table, queue);
            check_delays(table, queue, findings);
            non_durable.add_non_durable_sources(table, queue);
            if let Some(target) = settings.dead_letters {
                let exchange = String::from_utf8_lossy(&target.exchange);
                missing.add_if_missing(table, vhost, &exchange, queue.name);
                fallbacks
                    .queues
                    .extend(target.routing_key.filter(|_| exchange.is_empty()));
                fallbacks.exchanges.insert(exchange.into_owned());
            }
        });
        queues.last().map(|queue| queue.name.to_owned())
    })
    .await;
    skipped.report(vhost, findings);
    report_non_durable_exchanges(vhost, non_durable, findings);
    report_dead_letter_exchanges(vhost, std::mem::take(&mut missing), findings);
    scan_by_name(node, |table, after| {
        let exchanges = table.exchanges_after(vhost, after).take(CHUNK_SIZE);
        let exchanges = exchanges.inspect(|exchange| {
            ignored.add_exchange(exchange);
            if let Some(alternate) = table.alternate_name(vhost, exchange.name) {
                missing.add_if_missing(table, vhost, alternate, exchange.name);
                fallbacks.exchanges.insert(alternate.to_owned());
            }
        });
        exchanges.last().map(|exchange| exchange.name.to_owned())
    })
    .await;
    report_alternate_exchanges(vhost, missing, findings);
    fallbacks
}

fn report_non_durable_exchanges(vhost: &str, found: ExchangeReferrers, findings: &mut Findings) {
    for (exchange, (number, first)) in found.0 {
        let summary = format!(
            "Exchange '{exchange}' in vhost '{vhost}' is not durable, but routes to {}. A restart \
             of all nodes deletes the exchange and its bindings.",
            describe_referrers("durable queue", &first, number)
        );
        let remedy = "Set cluster.keep_non_durable_exchanges = true on the nodes, or delete the \
                      exchange and have its clients declare it as durable.";
        let finding = Finding::warning(Check::ExchangeNotDurable, summary, remedy);
        findings.add(finding.on_exchange(vhost, &exchange).with_weight(number));
    }
}

fn report_dead_letter_exchanges(vhost: &str, missing: ExchangeReferrers, findings: &mut Findings) {
    for (exchange, (number, first)) in missing.0 {
        let summary = format!(
            "Exchange '{exchange}' in vhost '{vhost}' does not exist, but it is the dead-letter \
             exchange of {}. Dead letters are dropped or parked.",
            describe_referrers("queue", &first, number)
        );
        let remedy = format!(
            "Declare it with {} and bind a queue to it, or correct the dead-letter-exchange \
             setting; {} shows its source.",
            command("exchange declare --type fanout", vhost, &[&exchange]),
            command("queue show", vhost, &[&first]),
        );
        let finding = Finding::warning(Check::DeadLetterExchangeMissing, summary, remedy);
        // The finding links to the queue, because the exchange cannot be shown.
        findings.add(finding.on_queue(vhost, &first).with_weight(number));
    }
}

fn report_alternate_exchanges(vhost: &str, missing: ExchangeReferrers, findings: &mut Findings) {
    for (alternate, (number, first)) in missing.0 {
        let summary = format!(
            "Exchange '{alternate}' in vhost '{vhost}' does not exist, but it is the alternate \
             exchange of {}. Unroutable messages are dropped or returned.",
            describe_referrers("exchange", &first, number)
        );
        let remedy = format!(
            "Declare it with {} and bind a queue to it, or correct the alternate-exchange argument \
             or policy.",
            command("exchange declare --type fanout", vhost, &[&alternate]),
        );
        let finding = Finding::warning(Check::AlternateExchangeMissing, summary, remedy);
        findings.add(finding.on_exchange(vhost, &first).with_weight(number));
    }
}

/// Calls `visit_chunk` with the last name that it returned until it returns `None`, releasing the
/// table lock between calls.
async fn scan_by_name(node: &Node, mut visit_chunk: impl FnMut(&Table, &str) -> Option<String>) {
    let mut after = String::new();
    loop {
        let Some(last) = visit_chunk(&node.metadata().table().read(), &after) else {
            return;
        };
        after = last;
        tokio::task::yield_now().await;
    }
}
