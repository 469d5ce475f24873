//! [`RoundTripMax`], the one setting from which the timers between nodes are derived.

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
        (Self::MILLISECONDS.contains(&milliseconds)).then_some(Self(milliseconds))
    }

    /// Returns the value.
    pub fn duration(self) -> Duration {
        Duration::from_millis(self.0.into())
    }

    /// Scales a timer of the shard groups, whose default allows for 50 ms.
    pub fn scale_shard_timer(self, default: Duration) -> Duration {
        self.scale(default, 50)
    }

    /// Scales a timer of the metadata group or of a link, whose default allows for 100 ms.
    pub fn scale_node_timer(self, default: Duration) -> Duration {
        self.scale(default, 100)
    }

    fn scale(self, default: Duration, sized_for_ms: u16) -> Duration {
        default * u32::from(self.0.max(sized_for_ms)) / u32::from(sized_for_ms)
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
    fn timers_grow_only_beyond_the_round_trip_that_they_allow_for() {
        let second = Duration::from_secs(1);
        for (setting, shard_ms, node_ms) in [(50, 1000, 1000), (75, 1500, 1000), (200, 4000, 2000)]
        {
            let setting = RoundTripMax::from_millis(setting).unwrap();
            assert_eq!(setting.scale_shard_timer(second).as_millis(), shard_ms);
            assert_eq!(setting.scale_node_timer(second).as_millis(), node_ms);
        }
    }

    #[test]
    fn values_out_of_range_are_refused() {
        for milliseconds in [0, 49, 301, 65_536 + 100] {
            assert_eq!(RoundTripMax::from_millis(milliseconds), None);
        }
    }
}
