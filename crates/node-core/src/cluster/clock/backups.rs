//! Converts between queue times and the times in a backup, which are Unix times so that any cluster can
//! restore it. All times move by the same amount, so messages keep their ages.

use super::steps::shifted;
use warren_backup::{Change, Edit, Frame, MessageState, Phase};

/// Adds `by_ms` to every time of a frame's messages and keys.
pub fn shift_times(frame: &mut Frame, by_ms: i64) {
    let shift = |time_ms: &mut u64| *time_ms = shifted(*time_ms, by_ms);
    let shift_state = |state: &mut MessageState| match state.phase {
        Phase::Ready | Phase::Delayed | Phase::Parked(_) => shift(&mut state.at),
        Phase::DeadLettering(_) => {}
    };
    if let Frame::Message(message) = frame {
        shift(&mut message.arrived_ms);
        for placement in &mut message.placements {
            if let Some(key) = &mut placement.key {
                shift(&mut key.expires_ms);
            }
            placement.state.iter_mut().for_each(shift_state);
        }
    } else if let Frame::Change(Change::Edits(_, edits)) = frame {
        for edit in edits {
            if let Edit::State(_, Some(state)) = edit {
                shift_state(state);
            } else if let Edit::Key(expires_ms, ..) = edit {
                shift(expires_ms);
            }
        }
    } else if let Frame::Keys(_, keys) = frame {
        for detached in keys {
            shift(&mut detached.key.expires_ms);
        }
    }
}
