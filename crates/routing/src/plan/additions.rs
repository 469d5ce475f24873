//! Finds the objects that a file creates or updates, and validates them like a client's declarations.

use super::objects::{is_equivalent, sorted};
use super::{CHUNK_SIZE, Listed, PlanError};
use crate::command::check::check_bindable;
use crate::command::import::queue_count;
use crate::command::unsupported::delayed_stream_refusal;
use crate::exchange::Exchange;
use crate::policy::queue_arguments::type_name;
use crate::{DELAYED, STREAM, Table, arguments, text};
use std::collections::BTreeMap;
use std::ops::Deref;
use warren_model::command::{
    Binding, DeclareExchange, DeclareQueue, Destination, IMPORTED_QUEUES_MAX, Policy, VhostLimit,
};
use warren_model::topology::TopologyChange;
use warren_model::{Definition, Refusal};

/// Maximum number of refusals that are collected.
const REFUSALS_MAX: usize = 100;

/// Plans the definitions in `listed`, none of whose bindings exists.
pub(super) fn plan<T: Deref<Target = Table>>(
    lock_table: impl Fn() -> T,
    vhost: &str,
    listed: &Listed<'_>,
) -> Result<TopologyChange, PlanError> {
    let (mut additions, mut refused) = (Additions::default(), Vec::new());
    let mut rest = listed.values().peekable();
    let mut has_refused_end = false;
    while rest.peek().is_some() && refused.len() < REFUSALS_MAX {
        let table = lock_table();
        for (index, definition) in rest.by_ref().take(CHUNK_SIZE) {
            // The bindings of a refused object would bury the cause.
            if let Err(refusal) = additions.add(&table, sorted(definition))
                && !(has_refused_end && refusal.code == Refusal::NOT_FOUND)
            {
                has_refused_end |= definition.as_destination().is_some();
                refused.push((*index, refusal));
            }
        }
    }
    if !refused.is_empty() {
        refused.sort_by_key(|(index, _)| *index);
        return Err(PlanError::Refused(refused));
    }
    let ends = additions.existing_ends.into_values();
    Ok(TopologyChange {
        vhost: vhost.to_owned(),
        put: additions.put,
        expected: ends.chain(additions.replaced_policies).collect(),
        ..TopologyChange::default()
    })
}

#[derive(Default)]
struct Additions {
    put: Vec<Definition>,
    new_exchanges: BTreeMap<String, Exchange>,
    /// The type of each new queue.
    new_queues: BTreeMap<String, &'static str>,
    /// The number of queue ids that `put` needs.
    queue_ids: usize,
    existing_ends: BTreeMap<Destination, Definition>,
    replaced_policies: Vec<Definition>,
}

impl Additions {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "a topology has no other objects"
    )]
    fn add(&mut self, table: &Table, definition: Definition) -> Result<(), Refusal> {
        match &definition {
            Definition::Exchange(new) if table.exchange(&new.vhost, &new.name).is_none() => {
                self.add_exchange(table, new)?;
            }
            Definition::Queue(new) if table.queue(&new.vhost, &new.name).is_none() => {
                self.add_queue(table, new)?;
            }
            Definition::Exchange(_) | Definition::Queue(_) => {
                let update = table.plan_update(&definition)?;
                self.put
                    .extend(update.map(|update| Definition::Arguments(update.into())));
                return Ok(());
            }
            Definition::Binding(new) => self.add_binding(table, new)?,
            Definition::Policy(new @ Policy { vhost, name, .. }) => {
                let current = table.policy(vhost, new.operator, name);
                let current = current.cloned().map(Definition::Policy);
                if current
                    .as_ref()
                    .is_some_and(|current| is_equivalent(current, &definition))
                {
                    return Ok(());
                }
                self.replaced_policies.extend(current);
            }
            _ => {
                let text = format!("{definition} is not part of a topology");
                return Err(Refusal::precondition_failed(text));
            }
        }
        let needed = queue_count(std::slice::from_ref(&definition), table.level());
        self.queue_ids += needed;
        if needed > 0 && self.queue_ids == IMPORTED_QUEUES_MAX + 1 {
            return Err(Refusal::precondition_failed(format!(
                "one change can add at most {IMPORTED_QUEUES_MAX} queues; make it in several steps"
            )));
        }
        self.put.push(definition);
        Ok(())
    }

    fn add_exchange(&mut self, table: &Table, new: &DeclareExchange) -> Result<(), Refusal> {
        table.try_check_exchange(new)?;
        table.check_supported_exchange(new)?;
        let exchange = Exchange::declared(table.vhost(&new.vhost)?, new)?;
        self.new_exchanges.insert(new.name.clone(), exchange);
        Ok(())
    }

    fn add_queue(&mut self, table: &Table, new: &DeclareQueue) -> Result<(), Refusal> {
        let typed = table.with_default_type(new);
        table.try_check_queue(&typed)?;
        table.check_supported_values(new)?;
        // Pruned queues count too, because they are deleted later.
        let count = table.queue_count_of(&new.vhost) + self.new_queues.len();
        if let Some(limit) = table.effective_vhost_limit(&new.vhost, VhostLimit::MaxQueues)
            && count as u64 >= limit
        {
            return Err(Refusal::queue_limit(&new.vhost, &new.name, limit));
        }
        self.new_queues
            .insert(new.name.clone(), type_name(&typed.arguments));
        Ok(())
    }

    fn add_binding(&mut self, table: &Table, new: &Binding) -> Result<(), Refusal> {
        let (vhost, ends) = (&new.vhost, table.resolve_ends(new)?);
        let source = ends
            .source
            .map(|slot| &table.exchanges[slot])
            .or_else(|| self.new_exchanges.get(&new.source))
            .ok_or_else(|| text::no_exchange(vhost, &new.source))?;
        match &new.destination {
            Destination::Queue(name) => {
                let kind = table
                    .queue(vhost, name)
                    .map(|queue| queue.kind)
                    .or_else(|| self.new_queues.get(name).copied())
                    .ok_or_else(|| text::no_queue(vhost, name))?;
                if (source.matcher.name(), kind) == (DELAYED, STREAM) {
                    return Err(delayed_stream_refusal(vhost, &new.source, name));
                }
            }
            Destination::Exchange(name) => {
                if ends.destination.is_none() && !self.new_exchanges.contains_key(name) {
                    return Err(text::no_exchange(vhost, name));
                }
                check_bindable(vhost, name)?;
            }
        }
        source
            .matcher
            .check_binding(&new.key, arguments::parse(&new.arguments)?)?;
        for end in new.ends() {
            if !self.existing_ends.contains_key(&end)
                && let Some(definition) = table.end_definition(vhost, &end)
            {
                self.existing_ends.insert(end, definition);
            }
        }
        Ok(())
    }
}
