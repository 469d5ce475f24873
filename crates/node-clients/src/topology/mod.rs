//! The exchanges, queues and bindings of a connection's virtual host, as its user may see and
//! change them: permission checks, and predictions from the local routing table.
//!
//! [`cleanup`] delays a declare whose result depends on a node that may have failed.
//! [`exclusives`] deletes a session's exclusive queues. [`own_bindings`] remembers the bindings that
//! an external user's connection has declared.

pub(super) mod cleanup;
pub(super) mod exclusives;
pub(crate) mod own_bindings;

use super::identity::ClientIdentity;
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination, QueueLocation};
use warren_model::{QueueRef, Refusal, ShardId};
use warren_node_core::auth::permissions::Access;
use warren_node_core::stats::churn::ChurnEvent;
use warren_node_core::stats::routing::sample::Sender;
use warren_routing::{
    CheckResult, RouteError, Table, binding_record_key, check_not_default, exchange_record_key,
    queue_record_key,
};
use warren_session_host::{DeclareCheck, QueueDescription, Topology, is_reply_address};

/// Maximum size of the bindings that a session may list at once.
const LISTED_BYTES_MAX: usize = 1 << 20;
/// The size of a listed binding without its names, key and arguments.
const LISTED_OVERHEAD: usize = 64;

impl Topology for ClientIdentity {
    fn translate_exchange(&self, command: &mut DeclareExchange) {
        let table = self.handles.cluster.metadata().table().read();
        table.translate_exchange(command);
    }

    fn translate_queue(&self, command: &mut DeclareQueue) {
        let table = self.handles.cluster.metadata().table().read();
        table.translate_queue(command);
        table.add_node_default_type(command, self.handles.cluster.settings().default_queue_type);
    }

    fn check_exchange(&self, command: &DeclareExchange) -> DeclareCheck {
        if let Err(refusal) = self.may_declare_exchange(command) {
            return DeclareCheck::Refused(self.audit_refusal(
                "exchange.declare",
                &command.name,
                refusal,
            ));
        }
        let record = || Ok(exchange_record_key(&command.vhost, &command.name));
        self.check(record, |table| table.check_exchange(command))
    }

    fn find_exchange(&self, name: &str) -> Result<(), Refusal> {
        check_not_default(name)?;
        let table = self.handles.cluster.metadata().table().read();
        self.principal()
            .check_any(&table, self.vhost(), "exchange", name)?;
        table.check_passive_exchange(self.vhost(), name)
    }

    fn check_exchange_deletion(&self, name: &str) -> Result<(), Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        self.principal()
            .check_exchange_deletion(&table, self.vhost(), name)
            .map_err(|refusal| self.audit_refusal("exchange.delete", name, refusal))
    }

    fn check_write_permission(&self, target: &Destination) -> Result<(), Refusal> {
        let may = |kind, name: &str| {
            self.may(Access::Write, kind, name)
                .map_err(|refusal| self.audit_refusal("exchange.publish", name, refusal))
        };
        match target {
            Destination::Exchange(name) => may("exchange", name),
            Destination::Queue(name) => {
                may("exchange", "")?;
                if self.handles.cluster.settings().queue_write_checks && !is_reply_address(name) {
                    may("queue", name)?;
                }
                Ok(())
            }
        }
    }

    fn check_publishable(&self, exchange: &str) -> Result<(), Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        let found = table.exchange(self.vhost(), exchange);
        let (vhost, exchange) = (self.vhost().to_owned(), exchange.to_owned());
        match found {
            Some(view) if view.internal => Err(RouteError::Internal { vhost, exchange }.refusal()),
            Some(_) => Ok(()),
            None => {
                drop(table);
                let entry = self.handles.registry.get(self.id.number);
                let sender = Sender {
                    user: self.user().to_owned(),
                    connection: entry.as_ref().map(|entry| entry.info.name.clone()),
                    client_name: entry.and_then(|entry| entry.info.client_name()),
                    dead_letter_queue: None,
                };
                self.handles
                    .counters
                    .missing_exchanges
                    .add_refused(&vhost, &exchange, sender);
                Err(RouteError::NoExchange { vhost, exchange }.refusal())
            }
        }
    }

    fn check_queue(&self, command: &DeclareQueue) -> DeclareCheck {
        let may = {
            let table = self.handles.cluster.metadata().table().read();
            table.check_server_named(command).and_then(|()| {
                let checks = self.handles.cluster.settings().queue_write_checks;
                self.principal()
                    .check_queue(&table, self.vhost(), command, checks)?;
                table.check_supported_values(command)
            })
        };
        if let Err(refusal) = may {
            return DeclareCheck::Refused(self.audit_refusal(
                "queue.declare",
                &command.name,
                refusal,
            ));
        }
        let record = || Ok(queue_record_key(&command.vhost, &command.name));
        self.check(record, |table| table.check_queue(command))
    }

    fn queue_declared(&mut self) {
        self.handles
            .counters
            .churn
            .count(ChurnEvent::QueueDeclared, 1);
    }

    fn check_any_permission(&self, queue: &str) -> Result<(), Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        self.principal()
            .check_any(&table, self.vhost(), "queue", queue)
    }

    fn check_read_permission(&self, queue: &str) -> Result<(), Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        self.check_receiving(&table, queue)
            .map_err(|refusal| self.audit_refusal("queue.read", queue, refusal))
    }

    fn check_configure_permission(&self, queue: &str) -> Result<(), Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        self.handles
            .access
            .check_queue_deletion(&table, self.principal(), self.vhost(), queue)
            .map_err(|refusal| self.audit_refusal("queue.delete", queue, refusal))
    }

    fn check_consumer(&self, queue: &str, arguments: &[u8]) -> Result<(), Refusal> {
        let is_stream = self.handles.streams.find(self.vhost(), queue).is_ok();
        warren_routing::check_consumer(self.vhost(), queue, is_stream, arguments)
    }

    fn find_queue(&self, name: &str) -> Result<QueueRef, Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        let view = table.check_passive_queue(self.vhost(), name, self.id)?;
        Ok(QueueRef {
            id: view.id,
            location: view.place,
        })
    }

    fn describe_queue(&self, name: &str) -> Option<QueueDescription> {
        let cluster = &self.handles.cluster;
        let table = cluster.metadata().table().read();
        let view = table.queue(self.vhost(), name)?;
        let leader = cluster.leader_of(&cluster.assignment(&table), view.place);
        let replicas = match &view.place {
            QueueLocation::Node(node, _) => std::slice::from_ref(node),
            QueueLocation::Shard(shard) => table
                .placement(*shard)
                .map_or(&[][..], |placed| &placed.replicas),
        };
        let name_of = |id| table.node(id).map(|node| node.name.clone());
        Some(QueueDescription {
            queue: QueueRef {
                id: view.id,
                location: view.place,
            },
            kind: view.kind,
            durable: view.durable,
            auto_delete: view.auto_delete,
            exclusive: view.exclusive.is_some(),
            arguments: view.arguments.to_vec(),
            leader: leader.and_then(name_of),
            replicas: replicas.iter().copied().filter_map(name_of).collect(),
        })
    }

    fn is_locked_elsewhere(&self, queue: &str) -> bool {
        let table = self.handles.cluster.metadata().table().read();
        let owner = table
            .queue(self.vhost(), queue)
            .and_then(|queue| queue.exclusive);
        owner.is_some_and(|owner| owner.node != self.handles.cluster.id())
    }

    fn depends_on_other_nodes(&self, object: &Destination) -> bool {
        !self.dependencies(object).nodes.is_empty()
    }

    fn may_expire(&self, queue: &str) -> bool {
        let table = self.handles.cluster.metadata().table().read();
        let view = table.queue(self.vhost(), queue);
        view.is_some_and(|view| table.queue_settings(&view).expires_ms.is_some())
    }

    fn is_exchange_known_everywhere(&self, exchange: &str) -> bool {
        let record = exchange_record_key(self.vhost(), exchange);
        self.handles
            .cluster
            .metadata()
            .table()
            .is_known_everywhere(&record)
    }

    fn is_queue_known_everywhere(&self, queue: &str) -> bool {
        let record = queue_record_key(self.vhost(), queue);
        self.handles
            .cluster
            .metadata()
            .table()
            .is_known_everywhere(&record)
    }

    fn check_bind(&self, command: &Binding) -> DeclareCheck {
        let is_internal = self.principal().is_internal();
        let may = self.may_bind(command).and_then(|()| {
            let table = self.handles.cluster.metadata().table().read();
            table.check_supported_binding(command)?;
            if !is_internal {
                self.own_bindings.record(&table, command);
            }
            Ok(())
        });
        if let Err(refusal) = may {
            return DeclareCheck::Refused(self.audit_refusal(
                "binding.declare",
                &command.source,
                refusal,
            ));
        }
        self.check(
            || binding_record_key(command),
            // A repeated bind also waits until the binding has its exchange's history, and
            // goes through the log if it changes who has declared it.
            |table| match table.awaits_replay(command)
                || is_internal && table.changes_declarers(command, self.user(), self.via)
            {
                true => CheckResult::New,
                false => table.check_bind(command),
            },
        )
    }

    fn check_unbind(&self, command: &Binding) -> DeclareCheck {
        if let Err(refusal) = self.may_bind(command) {
            return DeclareCheck::Refused(self.audit_refusal(
                "binding.delete",
                &command.source,
                refusal,
            ));
        }
        self.check(
            || binding_record_key(command),
            |table| table.check_unbind(command),
        )
    }

    fn binding_arguments(&self, binding: &Binding) -> Result<Vec<Vec<u8>>, Refusal> {
        self.may_bind(binding)
            .map_err(|refusal| self.audit_refusal("binding.read", &binding.source, refusal))?;
        let (Destination::Queue(name) | Destination::Exchange(name)) = &binding.destination;
        let fixed_bytes = LISTED_OVERHEAD + binding.source.len() + name.len() + binding.key.len();
        let table = self.handles.cluster.metadata().table().read();
        let (mut found, mut bytes) = (Vec::new(), 0);
        for arguments in table.binding_arguments(binding) {
            bytes += fixed_bytes + arguments.len();
            if bytes > LISTED_BYTES_MAX {
                return Err(Refusal::precondition_failed(format!(
                    "the bindings with this source, destination and key exceed {LISTED_BYTES_MAX} bytes; use the HTTP API"
                )));
            }
            found.push(arguments.to_vec());
        }
        Ok(found)
    }

    fn has_only_other_sources(&self, binding: &Binding) -> bool {
        let table = self.handles.cluster.metadata().table().read();
        let mut existing = table
            .bindings_of_destination(&binding.vhost, &binding.destination)
            .peekable();
        existing.peek().is_some() && existing.all(|other| other.source != binding.source)
    }

    fn choose_queue_location(&mut self, queue: &DeclareQueue) -> QueueLocation {
        let own = QueueLocation::Node(self.handles.cluster.id(), self.id.incarnation);
        let table = self.handles.cluster.metadata().table().read();
        if queue.exclusive && !warren_routing::needs_disk(queue) {
            return own;
        }
        match self.handles.cluster.locate_new_queue(&table, queue) {
            Some(place) => place,
            // The routing table refuses a shard location before the cluster is bootstrapped.
            None if queue.durable => QueueLocation::Shard(ShardId(0)),
            None => own,
        }
    }
}

impl ClientIdentity {
    fn may(&self, access: Access, kind: &'static str, name: &str) -> Result<(), Refusal> {
        self.principal().check(
            &self.handles.cluster.metadata().table().read(),
            self.vhost(),
            access,
            kind,
            name,
        )
    }

    fn may_declare_exchange(&self, command: &DeclareExchange) -> Result<(), Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        self.principal()
            .check_exchange(&table, self.vhost(), command)?;
        table.check_supported_exchange(command)
    }

    fn may_bind(&self, command: &Binding) -> Result<(), Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        let access = &self.handles.access;
        access.check_binding(&table, self.principal(), self.vhost(), command)
    }

    /// Predicts the effect of a command on one record from the local routing table.
    ///
    /// The command is reported as a no-op only if this table is current and every routing node has
    /// applied the record's latest change, because the client will assume that all nodes know it.
    /// Otherwise the command must go through the log.
    fn check(
        &self,
        record: impl FnOnce() -> Result<Vec<u8>, Refusal>,
        predict: impl FnOnce(&Table) -> CheckResult,
    ) -> DeclareCheck {
        let metadata = self.handles.cluster.metadata();
        let current = metadata.may_route();
        let table = metadata.table().read();
        let is_known_everywhere =
            || record().is_ok_and(|record| metadata.table().is_known_everywhere(&record));
        match predict(&table) {
            _ if !current => DeclareCheck::New,
            CheckResult::Equivalent(outcome) if is_known_everywhere() => {
                DeclareCheck::Equivalent(outcome)
            }
            CheckResult::Equivalent(_) | CheckResult::New => DeclareCheck::New,
            CheckResult::Refused(refusal) => DeclareCheck::Refused(refusal),
        }
    }
}
