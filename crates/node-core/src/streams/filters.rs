//! Bounds the memory that the filter values of a node's readers take, in all protocols.

use super::{StreamError, Streams};
use warren_memory::{Charge, Pool};
use warren_model::stream::StreamFilter;

/// The connection, the reader and its waiting read each hold the values.
const COPIES: usize = 3;
/// The memory of one copy of a value, besides its text.
const VALUE_OVERHEAD: usize = 48;
/// A filter up to this size is always admitted, so that large filters cannot lock other readers out.
const SMALL_FILTER_BYTES: usize = 16 << 10;

/// A filter with sorted values, which count towards the node's limit until it is dropped.
pub(super) struct AdmittedFilter {
    pub(super) filter: StreamFilter,
    _charge: Charge,
}

impl Streams {
    pub(super) fn admit_filter(
        &self,
        mut filter: StreamFilter,
    ) -> Result<AdmittedFilter, StreamError> {
        let sizes = filter.values.iter().map(|v| v.len() + VALUE_OVERHEAD);
        let excess = (COPIES * sizes.sum::<usize>()).saturating_sub(SMALL_FILTER_BYTES);
        let mut charge = self.handles.alarms.memory.charge(Pool::StreamFilters);
        if !charge.try_set(excess as u64) {
            let text = "the node has no memory for more stream filter values; use fewer values";
            return Err(StreamError::Refused(text.to_owned()));
        }
        filter.values.sort();
        Ok(AdmittedFilter {
            filter,
            _charge: charge,
        })
    }
}
