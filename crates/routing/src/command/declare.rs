//! Applies the commands that declare virtual hosts, exchanges and queues, and add and remove
//! bindings.
//!
//! Each handler is called from `apply` or an import. It validates first and only then updates the
//! records and indexes, so a refused command changes nothing.

use crate::arguments;
use crate::command::apply::{ApplyOutput, TableEvent};
use crate::command::check::CheckResult;
use crate::exchange::{Exchange, Matcher, MatcherStore, NewBinding, PREDECLARED};
use crate::policy::Policies;
use crate::record::{self, BindingKey, QueueValue};
use crate::table::bindings::{BindingList, DestinationSlot, ListHead};
use crate::table::queue::Queue;
use crate::table::{Table, Vhost};
use crate::text;
use crate::vhost::creation::VhostCreation;
use crate::vhost::limits::Limits;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, QueueLocation, VhostDetails};
use warren_model::{CommandOutcome, QueueId, Refusal};

impl Table {
    pub(crate) fn put_vhost(
        &mut self,
        name: &str,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        if self.find_vhost(name).is_some() {
            return Ok(());
        }
        let vhost = self.index_vhost(name);
        self.put(applied, record::vhost_key(name), record::empty_value());
        self.record_vhost_creation(vhost, applied);
        self.set_default_limits(name, applied)?;
        for (exchange, kind) in PREDECLARED {
            let exchange = Exchange::new(vhost, exchange, kind, [true, false, false], b"", name)?;
            self.insert_exchange(exchange, applied);
        }
        self.add_system_exchanges(vhost, applied)
    }

    pub(crate) fn index_vhost(&mut self, name: &str) -> u32 {
        let name: Arc<str> = name.into();
        let vhost = self.vhosts.insert(Vhost {
            name: Arc::clone(&name),
            exchanges: BTreeMap::new(),
            queues: BTreeMap::new(),
            policies: Policies::default(),
            limits: Limits::new(),
            details: VhostDetails::default(),
            creation: VhostCreation::default(),
        });
        self.vhost_numbers.insert(name, vhost);
        vhost
    }

    pub(crate) fn declare_exchange(
        &mut self,
        declare: &DeclareExchange,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        if self.try_check_exchange(declare)? == CheckResult::New {
            let vhost = self.vhost(&declare.vhost)?;
            let exchange = Exchange::declared(vhost, declare)?;
            self.insert_exchange(exchange, applied);
        }
        Ok(())
    }

    pub(crate) fn insert_exchange(&mut self, exchange: Exchange, applied: &mut ApplyOutput) {
        let key = record::exchange_key(self.vhost_name(exchange.vhost), &exchange.name);
        self.put(applied, key, exchange.to_value());
        self.index_exchange(exchange);
    }

    pub(crate) fn declare_queue(
        &mut self,
        id: QueueId,
        declare: &DeclareQueue,
        applied: &mut ApplyOutput,
    ) -> Result<CommandOutcome, Refusal> {
        let declare = &*self.with_default_type(declare);
        if let CheckResult::Equivalent(outcome) = self.try_check_queue(declare)? {
            return Ok(outcome);
        }
        if !self.is_location_available(declare) {
            return Ok(CommandOutcome::Retry);
        }
        let vhost = self.vhost(&declare.vhost)?;
        let location = self.locate_in_pool(declare, applied);
        let queue = Queue {
            id,
            place: location,
            vhost,
            name: declare.name.as_str().into(),
            durable: declare.durable,
            auto_delete: declare.auto_delete,
            exclusive: declare.exclusive.then_some(declare.session),
            arguments: declare.arguments.as_slice().into(),
            group_size: 0,
            incoming: ListHead::default(),
        };
        self.put(
            applied,
            record::queue_key(&declare.vhost, &declare.name),
            record::queue_value(&queue.as_record()),
        );
        self.index_queue(queue);
        applied.events.push(TableEvent::QueueCreated {
            id,
            place: location,
        });
        Ok(CommandOutcome::Queue {
            id,
            location,
            created: true,
        })
    }

    /// Returns whether the queue's location exists and, for an exclusive queue, whether its
    /// session's node is up. An incarnation's queues are deleted when it ends, so a queue created
    /// after that would never be cleaned up.
    fn is_location_available(&self, declare: &DeclareQueue) -> bool {
        let placed = match declare.location {
            QueueLocation::Node(node, incarnation) => self.is_alive(node, incarnation),
            QueueLocation::Shard(shard) => self.cluster.is_some_and(|(_, shards)| shard.0 < shards),
        };
        placed
            && (!declare.exclusive
                || self.is_alive(declare.session.node, declare.session.incarnation))
    }

    pub(crate) fn bind(
        &mut self,
        binding: &Binding,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let Some((source, destination)) = self.ends_of_new_binding(binding)? else {
            return Ok(());
        };
        let arguments = arguments::canonical(arguments::parse(&binding.arguments)?);
        let number = self.index_binding(source, destination, &binding.key, &arguments);
        let key = self.binding_record_key(number);
        self.put(applied, key, record::empty_value());
        self.require_replay(number, applied);
        self.report_sole_membership(number, applied);
        Ok(())
    }

    pub(crate) fn unbind(
        &mut self,
        binding: &Binding,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        if let Some(number) = self.find_binding(binding)? {
            let mut unused = Vec::new();
            self.drop_binding(number, &mut unused, applied);
            self.delete_unused(unused, applied);
        }
        Ok(())
    }

    /// Adds a new binding to the indexes and returns its slot number. `arguments` must be in
    /// canonical order.
    pub(crate) fn index_binding(
        &mut self,
        source: u32,
        destination: DestinationSlot,
        key: &[u8],
        arguments: &[u8],
    ) -> u32 {
        let key_symbol = self.names.acquire(key);
        let arguments_symbol = self.names.acquire(arguments);
        let number = self
            .bindings
            .insert(source, destination, key_symbol, arguments_symbol);
        let destination_name = Arc::clone(self.destination_name(destination));
        let bound = self.incoming_mut(destination);
        bound.len += 1;
        let mut head = bound.head;
        self.bindings
            .link(BindingList::Destination, &mut head, number);
        self.incoming_mut(destination).head = head;
        let exchange = &mut self.exchanges[source];
        exchange.outgoing.len += 1;
        self.bindings
            .link(BindingList::Source, &mut exchange.outgoing.head, number);
        let added = NewBinding {
            number,
            destination,
            destination_name: &destination_name,
            key,
            // The caller has already validated the arguments.
            arguments: warren_amqp091::Table::parse(arguments).unwrap_or_default(),
        };
        exchange.matcher.add(
            &mut MatcherStore {
                bindings: &mut self.bindings,
                names: &mut self.names,
            },
            &added,
        );
        self.add_membership(number);
        number
    }

    pub(crate) fn find_binding(&self, binding: &Binding) -> Result<Option<u32>, Refusal> {
        let ends = self.resolve_ends(binding)?;
        let (Some(source), Some(destination)) = (ends.source, ends.destination) else {
            return Ok(None);
        };
        self.find_binding_between(source, destination, binding)
    }

    pub(crate) fn find_binding_between(
        &self,
        source: u32,
        destination: DestinationSlot,
        binding: &Binding,
    ) -> Result<Option<u32>, Refusal> {
        let arguments = arguments::canonical(arguments::parse(&binding.arguments)?);
        let (Some(key), Some(arguments)) =
            (self.names.find(&binding.key), self.names.find(&arguments))
        else {
            return Ok(None);
        };
        Ok(self.bindings.find(source, destination, key, arguments))
    }

    pub(crate) fn binding_record_key(&self, number: u32) -> Vec<u8> {
        let binding = self.bindings.get(number);
        let source = &self.exchanges[binding.source];
        record::binding_key(&BindingKey {
            vhost: Cow::Borrowed(self.vhost_name(source.vhost)),
            source: Cow::Borrowed(&source.name),
            to_exchange: binding.destination.as_exchange().is_some(),
            destination: Cow::Borrowed(self.destination_name(binding.destination)),
            key: Cow::Borrowed(self.names.get(binding.key)),
            arguments: Cow::Borrowed(self.names.get(binding.arguments)),
        })
    }
}

impl Exchange {
    /// Builds the exchange of a declaration in the virtual host with slot `number`.
    pub fn declared(number: u32, declare: &DeclareExchange) -> Result<Self, Refusal> {
        let (vhost, name, kind) = (&declare.vhost, &declare.name, &declare.kind);
        let flags = [declare.durable, declare.auto_delete, declare.internal];
        Self::new(number, name, kind, flags, &declare.arguments, vhost)
    }

    /// Validates the arguments and builds an exchange without bindings. `flags` is
    /// `[durable, auto_delete, internal]`.
    pub fn new(
        vhost: u32,
        name: &str,
        kind: &str,
        flags: [bool; 3],
        raw: &[u8],
        vhost_name: &str,
    ) -> Result<Self, Refusal> {
        let arguments = arguments::parse(raw)?;
        let resource = text::exchange(vhost_name, name);
        let alternate = match arguments.get("alternate-exchange") {
            None => None,
            Some(value) => match arguments::as_text(&value) {
                Some(alternate) => Some(String::from_utf8_lossy(alternate).into()),
                None => {
                    let kind = value.type_name();
                    return Err(Refusal::precondition_failed(format!(
                        "invalid type '{kind}' for arg 'alternate-exchange' in {resource}"
                    )));
                }
            },
        };
        let matcher = Matcher::new(kind, arguments, &resource)
            .ok_or_else(|| crate::command::check::unknown_type(kind))??;
        let [durable, auto_delete, internal] = flags;
        Ok(Self {
            vhost,
            name: name.into(),
            durable,
            auto_delete,
            internal,
            arguments: raw.into(),
            alternate,
            policy_alternate: None,
            outgoing: ListHead::default(),
            incoming: ListHead::default(),
            matcher,
            history: None,
        })
    }

    /// Whether the exchange is deleted with its last binding, and has none.
    pub fn is_unused(&self) -> bool {
        self.auto_delete && self.outgoing.len == 0
    }

    pub fn to_value(&self) -> Vec<u8> {
        record::exchange_value(
            self.matcher.name(),
            self.durable,
            self.auto_delete,
            self.internal,
            &self.arguments,
        )
    }
}

impl Queue {
    pub fn as_record(&self) -> QueueValue<'_> {
        QueueValue {
            id: self.id,
            place: self.place,
            durable: self.durable,
            auto_delete: self.auto_delete,
            exclusive: self.exclusive,
            arguments: &self.arguments,
        }
    }
}
