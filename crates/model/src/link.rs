//! Changes to the state of a shovel or federation upstream. They are archived within a
//! [`crate::Command`], so their rkyv layout is a stored format.

use crate::command::ParameterKey;
use rkyv::{Archive, Deserialize, Serialize};

/// The parameter component of shovels.
pub const SHOVEL: &str = "shovel";
/// The parameter component of federation upstreams.
pub const UPSTREAM: &str = "federation-upstream";
/// The parameter component of sets of federation upstreams.
pub const UPSTREAM_SET: &str = "federation-upstream-set";

/// Returns whether the parameters of `component` open connections once they are started. Their
/// values may contain passwords.
#[must_use]
pub fn is_startable(component: &str) -> bool {
    component == SHOVEL || component == UPSTREAM
}

/// A change to the state of one shovel or upstream.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct LinkChange {
    /// The parameter that defines the shovel or upstream.
    pub parameter: ParameterKey,
    /// What to change.
    pub action: LinkAction,
}

/// What a [`LinkChange`] does.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum LinkAction {
    /// Starts the links under a new revision, without any earlier progress.
    Start {
        /// The value that the proposer authorized. Refused if the parameter has another one.
        value: String,
    },
    /// Like `Start`, but keeps the revision and progress if this value was started before.
    Resume {
        /// The value that the proposer authorized. Refused if the parameter has another one.
        value: String,
    },
    /// Stops the links until they are resumed.
    Pause,
    /// Records how many messages a shovel has left to move. Ignored for another revision.
    Progress {
        /// The revision that the shovel runs.
        revision: u64,
        /// The number of messages left.
        remaining: u64,
    },
    /// Deletes a shovel that has reached its limit. Ignored for another revision.
    Finish {
        /// The revision that the shovel runs.
        revision: u64,
    },
}
