//! The audit log: logins, connections and changes, each with the user, the client address and the
//! outcome. Operations denied by permissions are included.
//!
//! Records are tracing events with the target [`TARGET`], which the server writes as JSON lines.
//! Without a subscriber, a record costs a flag check. Membership changes are recorded by the node
//! that leads the metadata group at the time. Other actions that the broker takes on its own, such
//! as deleting a queue with its connection or last consumer, are not recorded. Secrets are never
//! recorded.
//!
//! Changes also go to the operator log, except for the declarations and bindings that AMQP, MQTT and
//! STOMP clients make as part of their normal work.

use crate::spans;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use tracing::Span;
use warren_consensus::{ProposeError, Proposed, SharedTable};
use warren_model::change::{Origin, Via};
use warren_model::command::{Destination, Policy};
use warren_model::link::LinkAction;
use warren_model::ring::RingCommand;
use warren_model::{Command, CommandOutcome, Definition, FeatureLevel, NodeId};
use warren_routing::{Table, changed_arguments, user_limit_name, vhost_limit_name};

/// The tracing target of audit records.
pub const TARGET: &str = "audit";

/// The [`Actor::via`] of the HTTP API.
pub const VIA_HTTP: &str = "http";
/// The [`Actor::via`] of the node's local socket.
pub const VIA_LOCAL: &str = warren_routing::VIA_LOCAL;
/// The values of [`Actor::via`] that a request to a queue's leader can carry.
const FORWARDED_VIAS: [&str; 7] = [
    "amqp", "mqtt", "stomp", "stream", "startup", VIA_HTTP, VIA_LOCAL,
];

/// The user who performs an audited action.
#[derive(Clone, Debug, Default)]
pub struct Actor {
    /// User name.
    pub user: String,
    /// Client address.
    pub peer: String,
    /// The protocol: `amqp`, `mqtt`, `stomp`, `stream`, `http`, or `local` for the node's local socket,
    /// in which case `user` is the operating system user.
    pub via: &'static str,
    /// The [`Via::backend`], by which the routing history finds a user's own changes.
    pub backend: Option<Cow<'static, str>>,
}

impl Actor {
    /// Returns the actor of a client. The local socket has no address.
    pub fn of_client(user: &str, peer: SocketAddr, via: &'static str) -> Self {
        Self {
            user: user.to_owned(),
            peer: match via {
                VIA_LOCAL => String::new(),
                _ => peer.to_string(),
            },
            via,
            backend: None,
        }
    }

    /// Returns the `peer` of a request to a queue's leader. Those requests have no field for the
    /// [`Via`], so it precedes the address.
    pub fn forwarded_peer(&self, level: FeatureLevel) -> String {
        match FORWARDED_VIAS.contains(&self.via) {
            true => format!("{} {}", self.via_text(level), self.peer),
            false => self.peer.clone(),
        }
    }

    /// Reverses [`Self::forwarded_peer`]. `default_via` applies if `peer` names no protocol.
    pub fn from_forwarded(user: &str, peer: &str, default_via: &'static str) -> Self {
        let named = peer.split_once(' ').and_then(|(via, peer)| {
            let Via { protocol, backend } = Via::parse(via);
            let via = FORWARDED_VIAS.into_iter().find(|via| *via == protocol)?;
            Some((via, backend, peer))
        });
        let (via, backend, peer) = named.unwrap_or((default_via, None, peer));
        Self {
            user: user.to_owned(),
            peer: peer.to_owned(),
            via,
            backend: backend.map(|name| name.to_owned().into()),
        }
    }

    fn via_text(&self, level: FeatureLevel) -> String {
        let (protocol, backend) = (self.via, self.backend.as_deref());
        Via { protocol, backend }.to_text(level)
    }

    /// Whether the protocol's clients declare and bind as part of their normal work.
    fn declares_routinely(&self) -> bool {
        matches!(self.via, "amqp" | "mqtt" | "stomp")
    }

    /// Returns the origin that the routing history records for this user's changes.
    pub(crate) fn into_origin(self, level: FeatureLevel) -> Origin {
        Origin {
            via: self.via_text(level),
            user: self.user,
            peer: self.peer,
            cause: None,
        }
    }
}

/// A requested change, as described in the audit log.
#[derive(Debug, PartialEq, Eq)]
struct AuditAction {
    /// Name of the action, such as `queue.declare`.
    action: &'static str,
    /// The affected virtual host; empty if there is none.
    vhost: String,
    /// Name of the affected object.
    object: String,
    /// Further details.
    detail: String,
}

pub(crate) fn is_enabled() -> bool {
    tracing::enabled!(target: TARGET, tracing::Level::INFO)
}

/// Records a refused login.
pub fn login_refused(actor: &Actor, reason: &str) {
    let (user, peer, via) = (&actor.user, &actor.peer, actor.via);
    tracing::info!(target: TARGET, event = "login", user, peer, via, outcome = "refused", reason);
}

/// Records that a client has logged in and opened a virtual host.
pub fn connected(actor: &Actor, vhost: &str, client: &str) {
    let (user, peer, via) = (&actor.user, &actor.peer, actor.via);
    tracing::info!(target: TARGET, event = "connect", user, peer, via, vhost, client, outcome = "ok");
}

/// Records the end of a client connection.
pub fn disconnected(actor: &Actor, vhost: &str, reason: &str) {
    let (user, peer, via) = (&actor.user, &actor.peer, actor.via);
    tracing::info!(target: TARGET, event = "disconnect", user, peer, via, vhost, reason);
}

/// Records a membership change. The record names no user; if an operator caused the change, that
/// request is recorded just before it.
pub(crate) fn member_changed(action: &str, name: &str, peer: &str, detail: &str) {
    tracing::info!(target: TARGET, event = "membership", peer, via = "link", action, object = name, detail, outcome = "ok");
}

/// Records that a peer's link was refused.
pub fn member_refused(name: &str, peer: &str, reason: &str) {
    tracing::info!(target: TARGET, event = "membership", peer, via = "link", action = "node.link", object = name, outcome = "refused", reason);
}

/// Records that a publisher's messages skip a queue on which it lacks write permission.
pub(crate) fn queue_write_denied(actor: &Actor, vhost: &str, exchange: &str, queue: &str) {
    let (user, peer, via) = (&actor.user, &actor.peer, actor.via);
    tracing::info!(
        target: TARGET, event = "publish", user, peer, via, vhost, object = queue, detail = format!("exchange {exchange}"),
        outcome = "left out", reason = "the publisher has no write permission on the queue",
    );
}

/// Records a change that was denied before anything was proposed.
///
/// `action` is the name that `Node::propose_for` would record, or the method of an HTTP
/// API request. `object` is the target of the change.
pub fn change_refused(actor: &Actor, action: &str, vhost: &str, object: &str, reason: &str) {
    record_change(actor, action, (vhost, object), "", ("refused", reason));
}

/// Records that an operator paused a queue, or moved or deleted messages in it.
pub fn queue_changed(actor: &Actor, action: &str, vhost: &str, object: &str, detail: &str) {
    record_change(actor, action, (vhost, object), detail, ("done", ""));
}

/// Records that a user has begun to watch the messages of an exchange.
pub fn exchange_watched(actor: &Actor, vhost: &str, exchange: &str) {
    let name = if exchange.is_empty() {
        "amq.default"
    } else {
        exchange
    };
    record_change(actor, "exchange.watch", (vhost, name), "", ("started", ""));
}

/// Records the start or the end of a backup, with the outcome and its reason.
pub fn backup(
    actor: &Actor,
    (vhost, queue): (Option<&str>, Option<&str>),
    detail: &str,
    outcome: (&str, &str),
) {
    let names = (vhost.unwrap_or_default(), queue.unwrap_or_default());
    record_change(actor, "backup.create", names, detail, outcome);
}

/// Records that an operator set a node's alarm watermarks.
pub(crate) fn watermarks_set(actor: &Actor, node: &str, detail: &str, is_done: bool) {
    let outcome = if is_done { "ok" } else { "unknown" };
    record_change(
        actor,
        "access.alarms.watermarks",
        ("", node),
        detail,
        (outcome, ""),
    );
}

/// Records that an operator set a node's log level.
pub fn log_level_set(actor: &Actor, node: &str, level: &str, outcome: &str) {
    record_change(actor, "node.log-level", ("", node), level, (outcome, ""));
}

/// Records that an operator suspended or resumed a node's client listeners.
pub fn listeners_set(actor: &Actor, node: &str, state: &str) {
    record_change(actor, "node.listeners", ("", node), state, ("ok", ""));
}

/// Records a request to close a client connection, and its `outcome`.
pub fn connection_closed(
    actor: &Actor,
    (name, vhost, of_user): (&str, &str, &str),
    reason: &str,
    outcome: &str,
) {
    let detail = format!("connection of user {of_user}");
    record_change(
        actor,
        "connection.close",
        (vhost, name),
        &detail,
        (outcome, reason),
    );
}

/// Writes a change to the audit log and, if it is administrative, to the operator log.
fn record_change(
    actor: &Actor,
    action: &str,
    (vhost, object): (&str, &str),
    detail: &str,
    (outcome, reason): (&str, &str),
) {
    let (user, peer, via) = (&actor.user, &actor.peer, actor.via);
    tracing::info!(target: TARGET, event = "change", user, peer, via, action, vhost, object, detail, outcome, reason);
    // A deletion can destroy messages, so it is logged whoever requests it. A refusal in these
    // protocols is already logged as an error of the operation or the connection.
    let is_deletion = matches!(action, "queue.delete" | "exchange.delete") && outcome != "refused";
    if !actor.declares_routinely() || is_deletion {
        let [vhost, object, detail, reason] =
            [vhost, object, detail, reason].map(|text| (!text.is_empty()).then_some(text));
        tracing::info!(action, vhost, object, detail, user, %peer, via, outcome, reason, "administrative change");
    }
}

/// An audit record that awaits the outcome of its proposal.
pub(crate) struct PendingAudit {
    actor: Actor,
    audit_action: AuditAction,
    span: Span,
}

impl PendingAudit {
    /// Starts a record for `command`. Returns `None` if no log or trace would show it, or if the
    /// command is internal to the broker.
    pub(crate) fn start(actor: &Actor, command: &Command, table: &SharedTable) -> Option<Self> {
        let is_deletion = matches!(
            command,
            Command::DeleteQueue { .. } | Command::DeleteExchange { .. }
        );
        let is_collected =
            !actor.declares_routinely() || is_deletion || is_enabled() || spans::is_enabled();
        let audit_action = is_collected
            .then(|| AuditAction::from_command(command))??
            .with_node_name(command, &table.read());
        let span = audit_action.span();
        Some(Self {
            actor: actor.clone(),
            audit_action,
            span,
        })
    }

    pub(crate) fn record(self, result: &Result<Proposed, ProposeError>) {
        let outcome = self.audit_action.record(&self.actor, result);
        self.span.record("outcome", outcome);
    }
}

impl AuditAction {
    fn span(&self) -> Span {
        spans::change(self.action, &self.vhost, &self.object)
    }

    fn record(&self, actor: &Actor, result: &Result<Proposed, ProposeError>) -> &'static str {
        let (outcome, reason) = match result {
            Ok(proposed) => match &proposed.outcome {
                CommandOutcome::Refused(refusal) => ("refused", refusal.text.to_string()),
                CommandOutcome::Done | CommandOutcome::Queue { .. } => ("ok", String::new()),
                CommandOutcome::Retry => ("not done", "the command must be retried".into()),
            },
            Err(error) if error.changed_nothing() => ("refused", error.to_string()),
            // The command may still be applied.
            Err(error) => ("unknown", error.to_string()),
        };
        let Self {
            action,
            vhost,
            object,
            detail,
        } = self;
        record_change(actor, action, (vhost, object), detail, (outcome, &reason));
        outcome
    }

    /// Replaces the node id in a node command with the node's name.
    fn with_node_name(mut self, command: &Command, table: &Table) -> Self {
        let name = |node: &NodeId| table.node(*node).map(|record| record.name.clone());
        if let Command::NodeForgotten { node } | Command::DrainNode { node, .. } = command {
            self.detail = format!("id {node}");
            self.object = name(node).unwrap_or(self.object);
        } else if let Command::MoveShard { to, .. } = command {
            self.detail = name(to).unwrap_or(self.detail);
        } else if let Command::Ring(command) = command
            && let RingCommand::Pin { node: Some(to), .. }
            | RingCommand::BeginRecovery { survivor: to, .. } = &**command
        {
            self.detail = name(to).unwrap_or(self.detail);
        }
        self
    }

    fn new(action: &'static str, vhost: &str, object: &str, detail: String) -> Option<Self> {
        Some(Self {
            action,
            vhost: vhost.to_owned(),
            object: object.to_owned(),
            detail,
        })
    }

    fn from_ring_command(command: &RingCommand) -> Option<Self> {
        let set = |name, value: u16| Self::new("ring.set", "", name, value.to_string());
        match *command {
            RingCommand::Initialize(_)
            | RingCommand::DescribeNode { .. }
            | RingCommand::MarkAbsent { .. }
            | RingCommand::SetLagging { .. }
            | RingCommand::KeepExchanges { .. }
            | RingCommand::MarkSilent { .. }
            | RingCommand::EndGracePeriod { .. }
            | RingCommand::TakeOverQueue { .. }
            | RingCommand::FinishRecovery { .. } => None,
            RingCommand::BeginRecovery {
                shard, survivor, ..
            } => Self::new(
                "shard.recover",
                "",
                &shard.0.to_string(),
                survivor.to_string(),
            ),
            RingCommand::SetReplicas(replicas) => set("replicas", replicas.into()),
            RingCommand::SetShardsPerNode(shards) => set("shards-per-node", shards),
            RingCommand::Grow { shards, .. } => set("shards", shards),
            RingCommand::Retire(shard) => {
                Self::new("shard.retire", "", &shard.0.to_string(), String::new())
            }
            RingCommand::Pin { shard, node } => {
                let action = node.map_or("shard.unpin", |_| "shard.pin");
                let node = node.map(|node| node.to_string()).unwrap_or_default();
                Self::new(action, "", &shard.0.to_string(), node)
            }
        }
    }

    /// Describes a command, or returns `None` if it is internal to the broker.
    fn from_command(command: &Command) -> Option<Self> {
        let nothing = String::new;
        match command {
            Command::BootstrapCluster { .. }
            | Command::NodeUp(_)
            | Command::NodeDown { .. }
            | Command::ChangeConsumerGroup(_)
            | Command::ChangeMqttClient(_)
            | Command::SessionClosed { .. }
            | Command::PlaceShards { .. }
            | Command::Barrier
            | Command::Attributed(_)
            | Command::CreateStore(_)
            | Command::RecordExposures(_)
            | Command::Replay(_)
            | Command::Sweep(_)
            | Command::RaiseLevel { .. } => None,
            Command::NodeForgotten { node } => {
                Self::new("node.forget", "", &node.to_string(), nothing())
            }
            Command::DrainNode { node, draining } => {
                let action = if *draining {
                    "node.drain"
                } else {
                    "node.revive"
                };
                Self::new(action, "", &node.to_string(), nothing())
            }
            Command::MoveShard { shard, to } => {
                Self::new("shard.move", "", &shard.0.to_string(), to.to_string())
            }
            Command::Ring(command) => Self::from_ring_command(command),
            Command::PutVhost { name } => Self::new("vhost.declare", name, name, nothing()),
            Command::DeleteVhost { name } => Self::new("vhost.delete", name, name, nothing()),
            Command::SetVhostDetails { vhost, details } => {
                let queues = details.default_queue_type.as_deref().unwrap_or("none");
                Self::new(
                    "vhost.describe",
                    vhost,
                    vhost,
                    format!("default queue type {queues}"),
                )
            }
            Command::PutUser(user) => Self::new(
                "user.declare",
                "",
                &user.name,
                format!("tags {}", user.tags.join(",")),
            ),
            Command::DeleteUser { name } => Self::new("user.delete", "", name, nothing()),
            Command::SetPermission(p) => {
                let detail = format!(
                    "configure {}, write {}, read {}",
                    p.configure, p.write, p.read
                );
                Self::new("permission.set", &p.vhost, &p.user, detail)
            }
            Command::ClearPermission { user, vhost } => {
                Self::new("permission.clear", vhost, user, nothing())
            }
            Command::SetTopicPermission(p) => {
                let detail = format!(
                    "exchange {}, write {}, read {}",
                    p.exchange, p.write, p.read
                );
                Self::new("topic-permission.set", &p.vhost, &p.user, detail)
            }
            Command::ClearTopicPermissions {
                user,
                vhost,
                exchange,
            } => {
                let detail = exchange.as_ref().map(|e| format!("exchange {e}"));
                Self::new(
                    "topic-permission.clear",
                    vhost,
                    user,
                    detail.unwrap_or_default(),
                )
            }
            Command::DeclareExchange(e) => {
                Self::new("exchange.declare", &e.vhost, &e.name, e.kind.clone())
            }
            Command::DeleteExchange { vhost, name, .. } => {
                Self::new("exchange.delete", vhost, name, nothing())
            }
            Command::UpdateArguments(update) => {
                let changed =
                    Vec::from_iter(changed_arguments(&update.expected, &update.arguments));
                Self::new(
                    update.action(),
                    &update.vhost,
                    update.name(),
                    changed.join(", "),
                )
            }
            Command::DeclareQueue(q) => Self::new("queue.declare", &q.vhost, &q.name, nothing()),
            Command::DeleteQueue { vhost, name, .. } => {
                Self::new("queue.delete", vhost, name, nothing())
            }
            Command::Bind(binding) => {
                let (object, detail) =
                    describe_binding(&binding.source, &binding.destination, &binding.key);
                Self::new("binding.declare", &binding.vhost, &object, detail)
            }
            Command::Unbind(binding) => {
                let (object, detail) =
                    describe_binding(&binding.source, &binding.destination, &binding.key);
                Self::new("binding.delete", &binding.vhost, &object, detail)
            }
            Command::PutPolicy(policy) => {
                let Policy {
                    vhost,
                    name,
                    pattern,
                    operator,
                    ..
                } = policy;
                let action = policy_action(*operator, "policy.set", "operator-policy.set");
                Self::new(action, vhost, name, format!("pattern {pattern}"))
            }
            Command::DeletePolicy {
                vhost,
                operator,
                name,
            } => {
                let action = policy_action(*operator, "policy.clear", "operator-policy.clear");
                Self::new(action, vhost, name, nothing())
            }
            Command::PutGlobalParameter { name, .. } => {
                Self::new("global-parameter.set", "", name, nothing())
            }
            Command::DeleteGlobalParameter { name } => {
                Self::new("global-parameter.clear", "", name, nothing())
            }
            Command::PutParameter { parameter, .. } => {
                let component = parameter.component.clone();
                Self::new(
                    "parameter.set",
                    &parameter.vhost,
                    &parameter.name,
                    component,
                )
            }
            Command::ChangeLink(change) => {
                let action = match change.action {
                    LinkAction::Start { .. } | LinkAction::Resume { .. } => "link.start",
                    LinkAction::Pause => "link.pause",
                    LinkAction::Restore(_) => "link.restore",
                    LinkAction::Finish { .. } => "link.finish",
                    LinkAction::Progress { .. } | LinkAction::Store { .. } => return None,
                };
                let parameter = &change.parameter;
                Self::new(
                    action,
                    &parameter.vhost,
                    &parameter.name,
                    parameter.component.clone(),
                )
            }
            Command::Undo(undo) => {
                Self::new("routing.undo", "", &undo.change.to_string(), nothing())
            }
            Command::Authored(authored) => Self::from_command(&authored.change.clone().into()),
            Command::DeleteParameter(parameter) => {
                let component = parameter.component.clone();
                Self::new(
                    "parameter.clear",
                    &parameter.vhost,
                    &parameter.name,
                    component,
                )
            }
            Command::SetVhostLimit {
                vhost,
                limit,
                value,
            } => Self::new(
                "vhost-limit.set",
                vhost,
                vhost,
                limit_detail(vhost_limit_name(*limit), *value),
            ),
            Command::SetUserLimit { user, limit, value } => {
                let detail = limit_detail(user_limit_name(*limit), *value);
                Self::new("user-limit.set", "", user, detail)
            }
            Command::Apply(change) => {
                let [set, removed] =
                    [&change.put, &change.remove].map(|list| match list.is_empty() {
                        true => "nothing".to_owned(),
                        false => summarize_import(list),
                    });
                let detail = format!("sets {set}; removes {removed}");
                Self::new(
                    command.recorded_action()?,
                    &change.vhost,
                    &change.vhost,
                    detail,
                )
            }
            Command::Import { definitions } => {
                Self::new("definitions.import", "", "", summarize_import(definitions))
            }
        }
    }
}

/// Summarizes an import as the number of definitions of each kind.
fn summarize_import(definitions: &[Definition]) -> String {
    let mut counts = BTreeMap::new();
    for definition in definitions {
        let kind = match definition {
            Definition::Vhost { .. } => "vhost",
            Definition::VhostDetails { .. } => "vhost detail",
            Definition::User(_) => "user",
            Definition::Permission(_) => "permission",
            Definition::TopicPermission(_) => "topic permission",
            Definition::Exchange(_) => "exchange",
            Definition::Queue(_) => "queue",
            Definition::Binding(_) => "binding",
            Definition::Policy(_) => "policy",
            Definition::GlobalParameter { .. } => "global parameter",
            Definition::Parameter { .. } => "parameter",
            Definition::VhostLimit { .. } | Definition::UserLimit { .. } => "limit",
            Definition::Arguments(_) => "argument update",
            Definition::Author(_) => "link author",
        };
        *counts.entry(kind).or_insert(0_u64) += 1;
    }
    let counts = counts.iter().map(|(kind, number)| count(*number, kind));
    counts.collect::<Vec<_>>().join(", ")
}

/// Formats a count for the detail of a record: `1 user`, `2 users`, `2 policies`.
pub fn count(number: u64, noun: &str) -> String {
    match (number, noun) {
        (1, _) => format!("1 {noun}"),
        (_, "policy") => format!("{number} policies"),
        _ => format!("{number} {noun}s"),
    }
}

fn policy_action(operator: bool, users: &'static str, operators: &'static str) -> &'static str {
    if operator { operators } else { users }
}

fn describe_binding(source: &str, destination: &Destination, key: &[u8]) -> (String, String) {
    let (kind, name) = match destination {
        Destination::Queue(name) => ("queue", name),
        Destination::Exchange(name) => ("exchange", name),
    };
    let key = String::from_utf8_lossy(key);
    (source.to_owned(), format!("to {kind} {name}, key {key}"))
}

fn limit_detail(name: &str, value: Option<i64>) -> String {
    match value {
        Some(value) => format!("{name} {value}"),
        None => format!("{name} cleared"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::command::{PasswordHashing, User};

    #[test]
    fn secrets_are_not_recorded() {
        let user = User {
            name: "u".into(),
            password_hash: b"SECRET".to_vec(),
            hashing: PasswordHashing::Argon2id,
            tags: vec!["monitoring".into(), "policymaker".into()],
        };
        let audit_action = AuditAction::from_command(&Command::PutUser(user)).unwrap();
        assert!(
            !format!("{audit_action:?}").contains("SECRET"),
            "{audit_action:?}"
        );
        assert_eq!(
            (audit_action.object.as_str(), audit_action.detail.as_str()),
            ("u", "tags monitoring,policymaker")
        );
        let value = r#"{"uri": "amqp://user:SECRET@host"}"#.to_owned();
        let parameter = warren_model::command::ParameterKey {
            vhost: "/".into(),
            component: "shovel".into(),
            name: "s".into(),
        };
        let audit_action =
            AuditAction::from_command(&Command::PutParameter { parameter, value }).unwrap();
        assert!(
            !format!("{audit_action:?}").contains("SECRET"),
            "{audit_action:?}"
        );
    }

    #[test]
    fn forwarded_peer_names_protocol() {
        let mut actor = Actor::of_client("u", ([10, 0, 0, 1], 5).into(), "mqtt");
        actor.backend = Some(Via::INTERNAL.into());
        let [old, new] = [FeatureLevel::OLDEST_SERVED, FeatureLevel::CHANGE_OWNERS]
            .map(|level| actor.forwarded_peer(level));
        assert_eq!(old, "mqtt 10.0.0.1:5");
        for (peer, via, backend) in [
            ("10.0.0.1:5", "amqp", None),
            (&old, "mqtt", None),
            (&new, "mqtt", Some("internal")),
        ] {
            let received = Actor::from_forwarded("u", peer, "amqp");
            assert_eq!((received.peer.as_str(), received.via), ("10.0.0.1:5", via));
            assert_eq!(received.backend.as_deref(), backend);
        }
    }

    #[test]
    fn internal_commands_are_not_audited() {
        let session = warren_model::SessionId::default();
        assert_eq!(
            AuditAction::from_command(&Command::SessionClosed { session }),
            None
        );
    }
}
