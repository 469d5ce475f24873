//! Checks for arguments that have no effect, and for delays that a stream ignores.

use super::finding::{Check, Finding, Findings, LISTED_PER_CHECK_MAX};
use super::routing::{FOLLOWED_BINDINGS_MAX, describe_referrers};
use super::text::{command, quote};
use crate::api::topology::ignored_arguments::{self, IgnoredArgument, ObjectKind};
use crate::limits::CHUNK_SIZE;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::command::Destination;
use warren_model::{FeatureLevel, QueueId, QueueSettings};
use warren_node::{ConnectionOutline, Node, NodeResponses};
use warren_routing::{DELAYED, ExchangeView, QueueView, STREAM, Table};

/// Maximum number of distinct arguments that one request examines. Clients choose their names.
const ARGUMENTS_MAX: usize = 10_000;

/// The objects with each ignored argument, by virtual host. One line of an application may declare
/// thousands of objects, which is still one mistake.
#[derive(Default)]
pub(super) struct IgnoredArguments(BTreeMap<(String, IgnoredArgument), Objects>);

struct Objects {
    count: u64,
    /// The first queue or exchange. For a binding that is its destination, and for a consumer its
    /// queue.
    first: Destination,
}

impl IgnoredArguments {
    pub(super) fn add_queue(
        &mut self,
        queue: &QueueView<'_>,
        settings: &QueueSettings,
        level: FeatureLevel,
    ) {
        let ignored = ignored_arguments::of_queue(queue.arguments, Some(settings), level);
        self.add(queue.vhost, ignored, || {
            Destination::Queue(queue.name.into())
        });
    }

    pub(super) fn add_exchange(&mut self, exchange: &ExchangeView<'_>) {
        let ignored = ignored_arguments::of_exchange(exchange.kind, exchange.arguments);
        self.add(exchange.vhost, ignored, || {
            Destination::Exchange(exchange.name.into())
        });
    }

    pub(super) async fn add_bindings(&mut self, node: &Node, vhosts: &BTreeSet<String>) {
        let mut next = Some(0);
        while let Some(first) = next {
            {
                let table = node.metadata().table().read();
                next = table.visit_bindings_with_arguments(first, CHUNK_SIZE as u32, |binding| {
                    if vhosts.contains(binding.vhost)
                        && let Some(source) = table.exchange(binding.vhost, binding.source)
                    {
                        let ignored = ignored_arguments::of_binding(
                            source.kind,
                            source.arguments,
                            binding.arguments,
                        );
                        self.add(binding.vhost, ignored, || binding.destination.clone());
                    }
                });
            }
            tokio::task::yield_now().await;
        }
    }

    pub(super) async fn add_consumers(
        &mut self,
        node: &Node,
        connections: &NodeResponses<Vec<ConnectionOutline>>,
        vhosts: &BTreeSet<String>,
    ) {
        for (_, connections) in &connections.responses {
            for connection in connections {
                if vhosts.contains(&connection.vhost) {
                    self.add_consumers_of(node, connection);
                }
                tokio::task::consume_budget().await;
            }
        }
    }

    fn add_consumers_of(&mut self, node: &Node, connection: &ConnectionOutline) {
        let consumers = connection.consumers.iter();
        for consumer in consumers.filter(|consumer| !consumer.arguments.is_empty()) {
            let table = node.metadata().table().read();
            if let Some(queue) = table.queue_by_id(QueueId(consumer.queue)) {
                let ignored = ignored_arguments::of_consumer(queue.kind, &consumer.arguments);
                self.add(queue.vhost, ignored, || {
                    Destination::Queue(queue.name.into())
                });
            }
        }
    }

    fn add(
        &mut self,
        vhost: &str,
        ignored: Vec<IgnoredArgument>,
        object: impl Fn() -> Destination,
    ) {
        for argument in ignored {
            let key = (vhost.to_owned(), argument);
            if let Some(objects) = self.0.get_mut(&key) {
                objects.count += 1;
            } else if self.0.len() < ARGUMENTS_MAX {
                let first = object();
                self.0.insert(key, Objects { count: 1, first });
            }
        }
    }

    pub(super) async fn report(self, node: &Node, findings: &mut Findings) {
        let (mut all, mut reported) = (Vec::from_iter(self.0), 0);
        all.sort_by_key(|(_, objects)| Reverse(objects.count));
        for ((vhost, argument), objects) in all {
            // Trying an update reads all of an object's arguments, so do it only for listed findings.
            let is_removable = reported < LISTED_PER_CHECK_MAX
                && matches!(argument.kind, ObjectKind::Queue | ObjectKind::Exchange)
                && can_remove(node, &vhost, &objects.first, &argument.name);
            if let Some(finding) = ignored_argument(&vhost, &argument, &objects, is_removable) {
                findings.add(finding.with_weight(objects.count));
                reported += 1;
            }
            tokio::task::consume_budget().await;
        }
    }
}

/// Whether the routing table would accept an update that removes the argument `name`.
fn can_remove(node: &Node, vhost: &str, object: &Destination, name: &str) -> bool {
    let table = node.metadata().table().read();
    let wanted = table.edited_definition(vhost, object, &[], &[name.to_owned()]);
    wanted.is_ok_and(|wanted| matches!(table.plan_update(&wanted), Ok(Some(_))))
}

fn ignored_argument(
    vhost: &str,
    argument: &IgnoredArgument,
    objects: &Objects,
    is_removable: bool,
) -> Option<Finding> {
    let explanation = argument.explain()?;
    let (noun, name) = match &objects.first {
        Destination::Queue(name) => ("queue", name),
        Destination::Exchange(name) => ("exchange", name),
    };
    let (relation, step) = match argument.kind {
        ObjectKind::Queue | ObjectKind::Exchange if is_removable => {
            let verb = format!("{noun} update --remove={}", quote(&argument.name));
            let step = format!(
                "Before you deploy that, change the {noun} in place with {}, and add `--argument \
                 NAME=VALUE` for a corrected argument. Make all changes in one update, because \
                 applications can declare only the arguments from before the last update.",
                command(&verb, vhost, &[name])
            );
            ("", step)
        }
        ObjectKind::Queue => (
            "",
            "This queue cannot be updated in place, so that applies when it is next created. An \
             exclusive queue is created whenever its client connects."
                .to_owned(),
        ),
        ObjectKind::Exchange => (
            "",
            format!(
                "An update cannot change this argument, so stop the publishers, delete the exchange \
                 with {}, and declare and bind it again.",
                command("exchange delete", vhost, &[name])
            ),
        ),
        ObjectKind::Binding => (
            "a binding to ",
            "Add the corrected binding, then delete this one.".to_owned(),
        ),
        ObjectKind::Consumer => ("a consumer of ", "Then restart the consumer.".to_owned()),
    };
    let summary = format!(
        "Argument '{}' of {relation}{} in vhost '{vhost}' has no effect. {explanation}",
        argument.name,
        describe_referrers(noun, name, objects.count)
    );
    let remedy = match argument.awaits_upgrade() {
        true => "Upgrade the remaining nodes, which `warrenctl cluster status` names.".to_owned(),
        false => format!(
            "Correct or remove the argument in the application. {step} If it does no harm, pass \
             `--ignore argument-ignored` to the doctor."
        ),
    };
    let finding = Finding::warning(Check::ArgumentIgnored, summary, remedy);
    Some(match &objects.first {
        Destination::Queue(_) => finding.on_queue(vhost, name),
        Destination::Exchange(_) => finding.on_exchange(vhost, name),
    })
}

/// Reports a stream behind a delayed-message exchange. Only a new, direct binding is refused.
pub(super) fn check_delays(table: &Table, queue: &QueueView<'_>, findings: &mut Findings) {
    if queue.kind != STREAM {
        return;
    }
    let sources = table.exchanges_leading_to(queue.id, FOLLOWED_BINDINGS_MAX);
    if let Some(exchange) = sources.iter().find(|exchange| exchange.kind == DELAYED) {
        let summary = format!(
            "Bindings lead from delayed exchange '{}' to stream '{}' in vhost '{}', which gets \
             messages without their delay.",
            exchange.name, queue.name, queue.vhost
        );
        let remedy = "Bind a queue in place of the stream, and shovel its messages to the stream.";
        let finding = Finding::warning(Check::DelayIgnored, summary, remedy);
        findings.add(finding.on_queue(queue.vhost, queue.name));
    }
}
