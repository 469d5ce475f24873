//! The fanout exchange type: every binding matches every message. It needs no index beyond the
//! exchange's binding list.

use super::{BadProperties, ExchangeType, MatchContext, Scratch};
use crate::table::bindings::BindingList;
use warren_amqp091::Table;
use warren_model::Refusal;

#[derive(Clone, Debug)]
pub(crate) struct Fanout;

impl ExchangeType for Fanout {
    fn new(_: Table<'_>, _: &str) -> Result<Self, Refusal> {
        Ok(Self)
    }

    fn route(
        &self,
        lookup: &MatchContext<'_, '_>,
        _: &mut Scratch,
        hits: &mut Vec<u32>,
    ) -> Result<(), BadProperties> {
        hits.extend(
            lookup
                .bindings
                .iter(BindingList::Source, lookup.outgoing.head),
        );
        Ok(())
    }

    fn explain(&self, _: &MatchContext<'_, '_>, _: u32) -> Result<(bool, String), BadProperties> {
        Ok((true, "a fanout exchange matches every message".to_owned()))
    }
}
