//! The `x-local-random` exchange type: each message goes to one of the destinations on the
//! publisher's node, chosen at random. If there is none, the message is unroutable, even if other
//! nodes have one.
//!
//! A queue is local to the node that leads it. An exchange is local to every node.
//!
//! Cost: routing visits all bindings, because a queue's leader can change without a table change.

use super::{BadProperties, ExchangeType, MatchContext, Scratch};
use crate::table::bindings::BindingList;
use warren_amqp091::Table;
use warren_model::Refusal;

#[derive(Clone, Debug)]
pub(crate) struct LocalRandom;

impl ExchangeType for LocalRandom {
    fn new(_: Table<'_>, _: &str) -> Result<Self, Refusal> {
        Ok(Self)
    }

    fn check_binding(&self, key: &[u8], _: Table<'_>) -> Result<(), Refusal> {
        if key.is_empty() {
            return Ok(());
        }
        Err(Refusal::precondition_failed(format!(
            "Non empty binding '{}' key not permitted",
            String::from_utf8_lossy(key)
        )))
    }

    fn route(
        &self,
        lookup: &MatchContext<'_, '_>,
        scratch: &mut Scratch,
        hits: &mut Vec<u32>,
    ) -> Result<(), BadProperties> {
        let first = hits.len();
        let numbers = lookup
            .bindings
            .iter(BindingList::Source, lookup.outgoing.head);
        hits.extend(numbers.filter(|number| is_local(lookup, *number)));
        let chosen = scratch.chooser.choose(hits.len() - first);
        hits.truncate(first + chosen.end);
        hits.drain(first..first + chosen.start);
        Ok(())
    }

    fn explain(
        &self,
        lookup: &MatchContext<'_, '_>,
        number: u32,
    ) -> Result<(bool, String), BadProperties> {
        let matched = is_local(lookup, number);
        let why = if matched {
            "a candidate, because it is on the publisher's node"
        } else {
            "the queue is not on the publisher's node"
        };
        Ok((matched, why.to_owned()))
    }

    fn is_random(&self) -> bool {
        true
    }
}

fn is_local(lookup: &MatchContext<'_, '_>, number: u32) -> bool {
    let queue = lookup.bindings.get(number).destination.as_queue();
    queue.is_none_or(|slot| lookup.locality.contains(lookup.queues[slot].place))
}
