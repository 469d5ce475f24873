//! Computes the update that gives an existing queue or exchange a wanted definition. Like a
//! declaration, it has its aliases translated and its values checked before it is proposed.

use super::rules::Obstacle;
use super::{Slot, changed_arguments};
use crate::arguments::{parse, retain, with_text};
use crate::command::aliases::{ALTERNATE, ArgumentAlias, KEY_HEADER, argument};
use crate::command::unsupported::check_exchange_values;
use crate::policy::queue_arguments::{self, TYPE};
use crate::table::Table;
use crate::{ARGUMENT_ALIASES, group_by_argument};
use std::collections::BTreeSet;
use warren_model::command::{DeclareExchange, DeclareQueue, Destination};
use warren_model::group_by::GroupBy;
use warren_model::update::ArgumentUpdate;
use warren_model::{Definition, Refusal};

/// The size up to which updates may add arguments. They must still fit in a declaration's frame.
const ARGUMENT_BYTES_MAX: usize = 64 * 1024;

impl Table {
    /// Returns the definition of an existing object, with the raw entries `set` and without the
    /// arguments `remove`.
    ///
    /// # Errors
    /// 404 if the object does not exist.
    pub fn edited_definition(
        &self,
        vhost: &str,
        target: &Destination,
        set: &[u8],
        remove: &[String],
    ) -> Result<Definition, Refusal> {
        let slot = self.find_target(vhost, target)?;
        let set_names = parse(set)?.iter().map(|(name, _)| name.as_bytes().to_vec());
        let removed_names = remove.iter().map(|name| name.as_bytes().to_vec());
        let mut edited: BTreeSet<Vec<u8>> = set_names.chain(removed_names).collect();
        // The other spelling of an argument must not keep the old value.
        for ArgumentAlias { alias, native } in ARGUMENT_ALIASES {
            if edited.contains(alias.as_bytes()) || edited.contains(native.as_bytes()) {
                edited.extend([alias, native].map(|name| name.as_bytes().to_vec()));
            }
        }
        let edit = |stored: &[u8]| {
            let kept = retain(stored, |name| !edited.contains(name)).into_bytes();
            [&kept[..], set].concat()
        };
        Ok(match slot {
            Slot::Queue(slot) => {
                let arguments = edit(&self.redeclarable_arguments(&self.queue_view(slot)));
                let mut queue = self.queue_declaration(slot, &arguments);
                self.translate_queue(&mut queue);
                Definition::Queue(queue)
            }
            Slot::Exchange(slot) => {
                let arguments = edit(&self.exchanges[slot].arguments);
                let mut exchange = self.exchange_declaration(slot, &arguments);
                self.translate_exchange(&mut exchange);
                Definition::Exchange(exchange)
            }
        })
    }

    /// Returns the update that makes an existing queue or exchange equal to `wanted`. Returns `None`
    /// if there is no such object, or if it is equal already. Its previous arguments do not count.
    ///
    /// # Errors
    /// 406 with the reason why a difference cannot change in place, or why an argument is invalid.
    pub fn plan_update(&self, wanted: &Definition) -> Result<Option<ArgumentUpdate>, Refusal> {
        let planned = if let Definition::Queue(queue) = wanted {
            self.plan_queue(&self.with_default_type(queue))?
        } else if let Definition::Exchange(exchange) = wanted {
            self.plan_exchange(exchange)?
        } else {
            None
        };
        let Some(update) = planned.filter(|update| !self.has_updated_arguments(update)) else {
            return Ok(None);
        };
        if update.arguments.len() > ARGUMENT_BYTES_MAX.max(update.expected.len()) {
            return Err(Obstacle::TooLarge(ARGUMENT_BYTES_MAX).refuse(&update));
        }
        self.check_update(&update)?;
        self.check_new_values(&update)?;
        Ok(Some(update))
    }

    /// Returns the definitions of an update's target before and after it, if the target exists.
    pub(crate) fn definitions_around(&self, update: &ArgumentUpdate) -> Option<[Definition; 2]> {
        let slot = self.find_target(&update.vhost, &update.target).ok()?;
        Some(
            [self.arguments_of(slot), &update.arguments[..]].map(|arguments| match slot {
                Slot::Queue(slot) => Definition::Queue(self.queue_declaration(slot, arguments)),
                Slot::Exchange(slot) => {
                    Definition::Exchange(self.exchange_declaration(slot, arguments))
                }
            }),
        )
    }

    fn plan_queue(&self, wanted: &DeclareQueue) -> Result<Option<ArgumentUpdate>, Refusal> {
        let Some(existing) = self.queue(&wanted.vhost, &wanted.name) else {
            return Ok(None);
        };
        let update = ArgumentUpdate {
            vhost: wanted.vhost.clone(),
            target: Destination::Queue(wanted.name.clone()),
            expected: existing.arguments.to_vec(),
            arguments: translate_if_new(KEY_HEADER, existing.arguments, &wanted.arguments),
        };
        let obstacle = if existing.exclusive.is_some() {
            Obstacle::Exclusive
        } else if existing.durable != wanted.durable {
            Obstacle::Durability
        } else if existing.auto_delete != wanted.auto_delete {
            Obstacle::Flag("auto_delete")
        } else {
            return Ok(Some(update));
        };
        Err(obstacle.refuse(&update))
    }

    fn plan_exchange(&self, wanted: &DeclareExchange) -> Result<Option<ArgumentUpdate>, Refusal> {
        let Some(existing) = self.exchange(&wanted.vhost, &wanted.name) else {
            return Ok(None);
        };
        let update = ArgumentUpdate {
            vhost: wanted.vhost.clone(),
            target: Destination::Exchange(wanted.name.clone()),
            expected: existing.arguments.to_vec(),
            arguments: translate_if_new(ALTERNATE, existing.arguments, &wanted.arguments),
        };
        let obstacle = if existing.kind != wanted.kind {
            Obstacle::ExchangeType(existing.kind.to_owned(), wanted.kind.clone())
        } else if existing.durable != wanted.durable {
            Obstacle::Durability
        } else if existing.auto_delete != wanted.auto_delete {
            Obstacle::Flag("auto_delete")
        } else if existing.internal != wanted.internal {
            Obstacle::Flag("internal")
        } else {
            return Ok(Some(update));
        };
        Err(obstacle.refuse(&update))
    }

    /// Refuses new values that would have no effect. Those that an earlier release stored may stay.
    fn check_new_values(&self, update: &ArgumentUpdate) -> Result<(), Refusal> {
        let changed = changed_arguments(&update.expected, &update.arguments);
        let rate = crate::policy::delivery_rate::ARGUMENTS;
        let changes_rate = rate.iter().any(|name| changed.contains(*name));
        let is_checked = |name: &[u8]| {
            let name = &*String::from_utf8_lossy(name);
            // The meaning of other arguments depends on the type, and a burst needs a rate.
            name == TYPE || changed.contains(name) || (changes_rate && rate.contains(&name))
        };
        let checked = retain(&update.arguments, is_checked).into_bytes();
        match self.find_target(&update.vhost, &update.target)? {
            Slot::Exchange(slot) => {
                check_exchange_values(&self.exchange_declaration(slot, &checked))
            }
            Slot::Queue(slot) => {
                let queue = self.queue_declaration(slot, &checked);
                if let Err(error) = group_by_argument(parse(&update.arguments)?)
                    && (changed.contains(GroupBy::ARGUMENT)
                        || group_by_argument(parse(&update.expected)?).is_ok())
                {
                    let reason = format!("\"{error}\"");
                    return Err(queue_arguments::invalid(&queue, GroupBy::ARGUMENT, &reason));
                }
                queue_arguments::check_supported_values(&queue)
            }
        }
    }
}

/// Translates an alias that an update adds or changes. A redeclaration would leave it without effect.
fn translate_if_new(alias: ArgumentAlias, stored: &[u8], wanted: &[u8]) -> Vec<u8> {
    let is_new = argument(stored, alias.alias) != argument(wanted, alias.alias);
    match alias.untranslated(wanted).filter(|_| is_new) {
        Some(value) => with_text(wanted, alias.native, value),
        None => wanted.to_vec(),
    }
}
