//! Validates the arguments for a queue's delivery rate.
//!
//! These checks run only before proposing. Earlier releases stored both arguments like any unknown
//! one. Such a queue can be redeclared for as long as it exists, and an invalid value has no effect.

use super::queue_arguments::{STREAM, invalid, type_name};
use crate::arguments::parse;
use crate::table::Table;
use warren_model::command::DeclareQueue;
use warren_model::delivery_rate::DeliveryRate;
use warren_model::{FeatureLevel, QueueSettings, Refusal};

/// The arguments for the rate and the burst.
pub(crate) const ARGUMENTS: [&str; 2] = [DeliveryRate::ARGUMENT, DeliveryRate::BURST_ARGUMENT];

impl Table {
    /// Checks the delivery rate and burst of a queue that does not exist yet.
    ///
    /// # Errors
    /// 406 if one of the arguments would have no effect.
    pub fn check_delivery_rate(&self, declare: &DeclareQueue) -> Result<(), Refusal> {
        match self.queue(&declare.vhost, &declare.name) {
            Some(_) => Ok(()),
            None => check(&self.with_default_type(declare)),
        }
    }
}

pub(super) fn check(declare: &DeclareQueue) -> Result<(), Refusal> {
    let arguments = parse(&declare.arguments)?;
    let refuse = |argument, reason: &str| Err(invalid(declare, argument, &format!("\"{reason}\"")));
    let [rate, burst] = ARGUMENTS.map(|name| arguments.get(name));
    match (rate, burst) {
        (None, None) => Ok(()),
        (None, Some(_)) => refuse(DeliveryRate::BURST_ARGUMENT, "it needs 'x-delivery-rate'"),
        (Some(_), _) if type_name(&declare.arguments) == STREAM => refuse(
            DeliveryRate::ARGUMENT,
            "streams do not support this argument",
        ),
        (Some(rate), _) if DeliveryRate::from_value(&rate).is_none() => refuse(
            DeliveryRate::ARGUMENT,
            &format!("expected {}", DeliveryRate::ACCEPTED_VALUES),
        ),
        (Some(_), Some(burst)) if DeliveryRate::burst_from_value(&burst).is_none() => refuse(
            DeliveryRate::BURST_ARGUMENT,
            &format!("expected an integer from 1 to {}", DeliveryRate::BURST_MAX),
        ),
        (Some(_), _) => Ok(()),
    }
}

/// Returns false for the keys of the settings that [`remove_below_level`] removes.
pub(super) fn is_key_active(key: &str, level: FeatureLevel) -> bool {
    let is_key = |argument: &&str| argument.strip_prefix("x-") == Some(key);
    level >= FeatureLevel::DELIVERY_RATE || !ARGUMENTS.iter().any(is_key)
}

/// Removes the rate while a node of an earlier release, which ignores it, could lead the queue.
pub(super) fn remove_below_level(settings: &mut QueueSettings, level: FeatureLevel) {
    (settings.delivery_rate).take_if(|_| level < FeatureLevel::DELIVERY_RATE);
}
