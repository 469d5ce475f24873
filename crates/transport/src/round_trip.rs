//! [`RoundTripMax`], the one setting from which [`Timing`](crate::Timing) is derived.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The longest round-trip time between two nodes that the timers allow for.
///
/// It must be equal on all nodes, because a leader relies on its followers to wait for as long as
/// its own lease lasts. Nodes with different values therefore refuse to link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoundTripMax(pub(crate) u16);

impl RoundTripMax {
    /// The allowed values, in milliseconds. Above them, the lease of a failed node would outlast the
    /// timeouts of client requests.
    pub const MILLISECONDS: RangeInclusive<u16> = 50..=300;

    /// Returns `None` unless the value is within [`Self::MILLISECONDS`].
    pub fn from_millis(milliseconds: u64) -> Option<Self> {
        let milliseconds = u16::try_from(milliseconds).ok()?;
        Self::MILLISECONDS
            .contains(&milliseconds)
            .then_some(Self(milliseconds))
    }

    /// Returns the value.
    pub fn duration(self) -> Duration {
        Duration::from_millis(self.0.into())
    }
}

/// The default also describes releases that lack the setting.
impl Default for RoundTripMax {
    fn default() -> Self {
        Self(*Self::MILLISECONDS.start())
    }
}

impl fmt::Display for RoundTripMax {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_out_of_range_are_refused() {
        for milliseconds in [0, 49, 301, 65_536 + 100] {
            assert_eq!(RoundTripMax::from_millis(milliseconds), None);
        }
    }
}
