//! Converts between queue times and the times in a backup, which are Unix times so that any cluster can
//! restore it. All times move by the same amount, so messages keep their ages.

use super::steps::shifted;
use warren_backup::{Frame, Phase};

/// Adds `by_ms` to every time of a frame's messages and keys.
pub fn shift_times(frame: &mut Frame, by_ms: i64) {
    let shift = |time_ms: &mut u64| *time_ms = shifted(*time_ms, by_ms);
    if let Frame::Message(message) = frame {
        shift(&mut message.arrived_ms);
        for placement in &mut message.placements {
            if let Some(key) = &mut placement.key {
                shift(&mut key.expires_ms);
            }
            if let Some(state) = &mut placement.state {
                match state.phase {
                    Phase::Ready | Phase::Delayed | Phase::Parked(_) => shift(&mut state.at),
                    Phase::DeadLettering(_) => {}
                }
            }
        }
    } else if let Frame::Keys(_, keys) = frame {
        for detached in keys {
            shift(&mut detached.key.expires_ms);
        }
    }
}
