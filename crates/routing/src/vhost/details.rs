//! Virtual host metadata: description, tags and default queue type.
//!
//! As in RabbitMQ, a declaration without a type gets the default as its `x-queue-type` argument,
//! provided that the queue's flags allow that type. A queue therefore keeps its type when the
//! default changes. A redeclaration without a type is compared as if it named the current default.

use crate::arguments;
use crate::command::apply::ApplyOutput;
use crate::command::check::CheckResult;
use crate::policy::queue_arguments;
use crate::policy::queue_arguments::{DEFAULT_TYPE, TYPE};
use crate::record::{self, restore::reject_duplicate};
use crate::replay_rules;
use crate::table::Table;
use crate::table::view::QueueView;
use std::borrow::Cow;
use warren_amqp091::{Table as FieldTable, Value};
use warren_model::Refusal;
use warren_model::command::{DeclareQueue, VhostDetails};

fn details_record(details: &VhostDetails) -> Option<Vec<u8>> {
    (*details != VhostDetails::default()).then(|| record::vhost_details_value(details))
}

impl Table {
    pub(crate) fn set_vhost_details(
        &mut self,
        vhost: &str,
        details: &VhostDetails,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let number = self.vhost(vhost)?;
        if let Some(kind) = &details.default_queue_type
            && (!queue_arguments::queue_types().any(|supported| supported == kind)
                || kind == queue_arguments::STREAM && !replay_rules::knows_streams(self.level()))
        {
            return Err(Refusal::precondition_failed(format!(
                "unsupported default queue type '{kind}' of vhost '{vhost}'"
            )));
        }
        let before = std::mem::replace(&mut self.vhosts[number].details, details.clone());
        if before != *details {
            let key = record::vhost_details_key(vhost);
            self.update_record(
                applied,
                key,
                details_record(&before),
                details_record(details),
            );
        }
        Ok(())
    }

    /// Erases the details of a virtual host that is being deleted.
    pub(crate) fn erase_vhost_details(&mut self, number: u32, applied: &mut ApplyOutput) {
        let details = std::mem::take(&mut self.vhosts[number].details);
        let key = record::vhost_details_key(self.vhost_name(number));
        self.update_record(applied, key, details_record(&details), None);
    }

    pub(crate) fn load_vhost_details(
        &mut self,
        vhost: &str,
        details: VhostDetails,
    ) -> Result<(), &'static str> {
        let number = self.loaded_vhost(vhost)?;
        if details == VhostDetails::default() {
            return Err("it is empty");
        }
        let before = std::mem::replace(&mut self.vhosts[number].details, details);
        reject_duplicate(before != VhostDetails::default())
    }

    pub(crate) fn vhost_details_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        self.vhost_numbers.iter().filter_map(|(name, number)| {
            let value = details_record(&self.vhosts[*number].details)?;
            Some((record::vhost_details_key(name), value))
        })
    }

    /// The details of a virtual host.
    pub fn vhost_details(&self, name: &str) -> Option<&VhostDetails> {
        Some(&self.vhosts[self.find_vhost(name)?].details)
    }

    /// Returns the declaration with the virtual host's default queue type added, if that applies.
    pub(crate) fn with_default_type<'a>(&self, declare: &'a DeclareQueue) -> Cow<'a, DeclareQueue> {
        let flags = [declare.durable, declare.exclusive, declare.auto_delete];
        match self.default_type(&declare.vhost, flags, &declare.arguments) {
            None => Cow::Borrowed(declare),
            Some(kind) => Cow::Owned(DeclareQueue {
                arguments: with_type(&declare.arguments, kind),
                ..declare.clone()
            }),
        }
    }

    /// Returns the virtual host's default queue type if it applies to a declaration. `flags` is
    /// `[durable, exclusive, auto_delete]`.
    pub(crate) fn default_type(
        &self,
        vhost: &str,
        flags: [bool; 3],
        arguments: &[u8],
    ) -> Option<&str> {
        let details = self.vhost_details(vhost)?;
        let kind = details.default_queue_type.as_deref()?;
        accepts_default(kind, flags, arguments).then_some(kind)
    }

    /// Adds the default type of a node's configuration, unless the virtual host has a default or
    /// the queue exists with another type. Nodes may differ, so this precedes the proposal.
    pub fn add_node_default_type(&self, declare: &mut DeclareQueue, kind: &str) {
        let flags = [declare.durable, declare.exclusive, declare.auto_delete];
        let has_kind = |queue: QueueView<'_>| {
            let stored = FieldTable::parse(queue.arguments).unwrap_or_default();
            matches!(stored.get(TYPE), Some(Value::LongStr(name)) if name == kind.as_bytes())
        };
        if kind != DEFAULT_TYPE
            && accepts_default(kind, flags, &declare.arguments)
            && self
                .vhost_details(&declare.vhost)
                .is_none_or(|details| details.default_queue_type.is_none())
        {
            let mut other = DeclareQueue {
                arguments: with_type(&declare.arguments, kind),
                ..declare.clone()
            };
            if self
                .queue(&declare.vhost, &declare.name)
                .is_none_or(has_kind)
            {
                std::mem::swap(declare, &mut other);
            }
            // The queue may have had the other type before its last update.
            let is_equivalent = |queue: &DeclareQueue| {
                matches!(self.check_queue(queue), CheckResult::Equivalent(_))
            };
            if is_equivalent(&other) && !is_equivalent(declare) {
                *declare = other;
            }
        }
    }

    /// Returns arguments with which the queue can be redeclared. Adds an explicit type if the
    /// virtual host's default would otherwise select a different one.
    pub fn redeclarable_arguments<'a>(&self, queue: &QueueView<'a>) -> Cow<'a, [u8]> {
        let flags = [queue.durable, queue.exclusive.is_some(), queue.auto_delete];
        match self.default_type(queue.vhost, flags, queue.arguments) {
            Some(kind) if kind != DEFAULT_TYPE => {
                Cow::Owned(with_type(queue.arguments, DEFAULT_TYPE))
            }
            Some(_) | None => Cow::Borrowed(queue.arguments),
        }
    }
}

/// Returns whether a declaration names no type, and its flags allow `kind`.
fn accepts_default(kind: &str, flags: [bool; 3], arguments: &[u8]) -> bool {
    let [durable, exclusive, auto_delete] = flags;
    // Malformed arguments are refused elsewhere.
    let is_untyped = arguments::parse(arguments).is_ok_and(|table| table.get(TYPE).is_none());
    is_untyped && queue_arguments::type_allows_flags(kind, durable, exclusive, auto_delete)
}

pub(crate) fn with_type(raw: &[u8], kind: &str) -> Vec<u8> {
    arguments::with_text(raw, TYPE, kind)
}
