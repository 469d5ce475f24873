//! The cluster's problems, and the results of health checks.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The cluster's problems, from `GET /api/doctor`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Diagnosis {
    /// The problems, most severe first.
    pub findings: Vec<Finding>,
    /// Whether part of the cluster could not be examined.
    pub partial: bool,
}

/// One problem, its remedy, and the objects that it concerns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// The kind of problem, such as `node-down`. Each release may add kinds.
    pub check: String,
    /// How urgent the problem is.
    pub severity: Severity,
    /// A description of the problem.
    pub summary: String,
    /// The steps that resolve it.
    pub remedy: String,
    /// The virtual host of the queue, exchange or shovel.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vhost: Option<String>,
    /// The queue concerned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// The exchange concerned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exchange: Option<String>,
    /// The shovel concerned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shovel: Option<String>,
    /// The node concerned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// How urgent a finding is.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// A node or a service has failed, or is open to anyone.
    Error,
    /// The cluster is serving, but messages are at risk or a failure is approaching.
    Warning,
}

/// A summary of the cluster's availability.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Verdict {
    /// `available`, `degraded`, `blocked` or `unavailable`.
    pub state: String,
    /// The effect on clients.
    pub summary: String,
    /// The errors that explain it.
    pub findings: Vec<Finding>,
}

/// The result of a health check, with the details `D` that the check adds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CheckResult<D> {
    /// `ok` if the check passed, and otherwise `failed` or `unavailable`.
    pub status: String,
    /// Why the check failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The fields that are specific to the check.
    #[serde(flatten)]
    pub details: D,
}

impl<D> CheckResult<D> {
    /// Returns whether the check passed.
    pub fn is_ok(&self) -> bool {
        self.status == "ok"
    }
}

/// The details of a failed check for resource alarms.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Alarms {
    /// The alarms in effect.
    #[serde(default)]
    pub alarms: Vec<Alarm>,
}

/// A resource alarm.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Alarm {
    /// The node that has the alarm.
    pub node: String,
    /// `memory` or `disk`.
    pub resource: String,
}

/// The details of a failed check for parked messages.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ParkedQueues {
    /// The first of the queues that have parked messages.
    #[serde(default)]
    pub queues: Vec<ParkedQueue>,
}

/// A queue that has parked messages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ParkedQueue {
    /// The queue's virtual host.
    pub vhost: String,
    /// The queue's name.
    pub name: String,
    /// The number of parked messages.
    pub messages_parked: u64,
}
