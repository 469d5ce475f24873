//! Validates the setting for message groups.
//!
//! These checks run only before proposing. Earlier releases stored `x-group-by` like any unknown
//! argument, so logs and exports contain all kinds of values. Such a queue can be redeclared for as
//! long as it exists, and its argument takes effect only if a new queue could have it.

use super::queue_arguments::{STREAM, TYPE, invalid};
use crate::arguments::{as_text, parse};
use crate::command::aliases::argument;
use crate::table::Table;
use warren_amqp091::Table as FieldTable;
use warren_model::Refusal;
use warren_model::command::{DeclareQueue, Destination};
use warren_model::group_by::GroupBy;

/// Why a queue cannot have its `x-group-by` argument.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum GroupByError {
    /// The value names no part of a message.
    #[error("expected {}", GroupBy::accepted_values())]
    Value,
    /// The queue is a stream.
    #[error("streams do not support this argument")]
    Stream,
    /// The queue is a priority queue.
    #[error("it cannot be combined with 'x-max-priority'")]
    Priorities,
}

/// Returns the grouping that a queue's arguments select, if they have `x-group-by`.
pub fn group_by_argument(arguments: FieldTable<'_>) -> Result<Option<GroupBy>, GroupByError> {
    let Some(value) = arguments.get(GroupBy::ARGUMENT) else {
        return Ok(None);
    };
    if arguments.get(TYPE).as_ref().and_then(as_text) == Some(STREAM.as_bytes()) {
        return Err(GroupByError::Stream);
    }
    if arguments.get("x-max-priority").is_some() {
        return Err(GroupByError::Priorities);
    }
    let group_by = as_text(&value).and_then(GroupBy::parse);
    group_by.map(Some).ok_or(GroupByError::Value)
}

impl Table {
    /// Checks the `x-group-by` argument of a declaration.
    ///
    /// # Errors
    /// 406 if the argument would have no effect, unless the queue already has that value.
    pub fn check_queue_grouping(&self, declare: &DeclareQueue) -> Result<(), Refusal> {
        let arguments = FieldTable::parse(&declare.arguments).unwrap_or_default();
        let Some(value) = arguments.get(GroupBy::ARGUMENT) else {
            return Ok(());
        };
        let current = self
            .queue(&declare.vhost, &declare.name)
            .map(|queue| queue.arguments);
        let previous =
            self.previous_arguments(&declare.vhost, &Destination::Queue(declare.name.clone()));
        let mut stored = current
            .into_iter()
            .chain(previous)
            .filter_map(|raw| argument(raw, GroupBy::ARGUMENT));
        if stored.any(|stored| crate::arguments::equivalent(&stored, &value)) {
            return Ok(());
        }
        group_by_argument(parse(&self.with_default_type(declare).arguments)?)
            .map(drop)
            .map_err(|error| invalid(declare, GroupBy::ARGUMENT, &format!("\"{error}\"")))
    }
}
