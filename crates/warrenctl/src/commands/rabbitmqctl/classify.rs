//! Classifies the rabbitmqctl-compatible commands for `--watch` and for a list in `--url`.

use super::{Command, lifecycle, plugins, streams};

impl Command {
    /// Returns whether the result depends on the node that gets the command.
    #[rustfmt::skip]
    pub(super) fn concerns_one_node(&self) -> bool {
        use Command::*;
        matches!(
            self,
            Probe(_) | Lifecycle(_) | Plugins(_) | Status(_) | Ping | CheckRunning | CheckLocalAlarms
            | CheckPortConnectivity { .. } | CheckIfNodeIsQuorumCritical | AwaitStartup
            | SetVmMemoryHighWatermark(_) | SetDiskFreeLimit(_)
        )
    }

    /// Returns whether the command only reports on the cluster.
    #[rustfmt::skip]
    pub fn is_read_only(&self) -> bool {
        use Command::*;
        use lifecycle::Lifecycle::*;
        use plugins::Plugins::*;
        use streams::Streams::*;
        match self {
            Probe(_) | Lifecycle(Wait { .. } | AwaitOnlineQuorumPlusOne)
            | Plugins(List(_) | IsEnabled(_))
            | Streams(StreamStatus(_) | ListStreamConnections(_) | ListStreamPublishers(_)
                | ListStreamConsumers(_) | ListStreamConsumerGroups(_)
                | ListStreamGroupConsumers { .. } | ListStreamTracking(_)) => true,
            Lifecycle(Drain | SuspendListeners | ResumeListeners | Rebalance { .. }
                | Shutdown { .. } | SetLogLevel { .. })
            | Plugins(Enable(_) | Disable(_) | Set(_))
            | Streams(AddSuperStream(_) | DeleteSuperStream(_)) => false,
            ListQueues(_) | ListExchanges(_) | ListBindings(_) | ListConnections(_)
            | ListMqttConnections(_) | ListWebMqttConnections(_) | ListStompConnections(_)
            | ListChannels(_) | ListConsumers(_) | ListVhosts(_) | ListUsers
            | ListPermissions(_) | ListUserPermissions(_) | ListTopicPermissions(_)
            | ListUserTopicPermissions(_) | ListPolicies(_) | ListOperatorPolicies(_)
            | ListVhostLimits(_) | ListUserLimits(_) | ListParameters(_)
            | ShovelStatus(_) | FederationStatus(_) | ListGlobalParameters
            | QuorumStatus(_) | ClusterStatus | AwaitStartup | AwaitOnlineNodes(_)
            | ListFeatureFlags | Status(_) | Ping | CheckRunning | CheckLocalAlarms
            | Report | CheckPortConnectivity { .. } | CheckIfNodeIsQuorumCritical => true,
            AddUser(_) | DeleteUser(_) | ChangePassword(_) | AuthenticateUser(_)
            | ClearPassword(_) | SetUserTags(_) | AddVhost(_) | UpdateVhostMetadata(_)
            | DeleteVhost(_) | SetPermissions(_) | SetPermissionsGlobally(_)
            | ClearPermissions(_) | SetTopicPermissions(_) | ClearTopicPermissions(_)
            | SetPolicy(_) | ClearPolicy(_) | SetOperatorPolicy(_)
            | ClearOperatorPolicy(_) | SetVhostLimits(_) | ClearVhostLimits(_)
            | SetUserLimits(_) | ClearUserLimits(_) | SetParameter(_)
            | ClearParameter(_) | RestartShovel(_) | DeleteShovel(_)
            | RestartFederationLink(_) | SetGlobalParameter(_) | ClearGlobalParameter(_)
            | PurgeQueue(_) | DeleteQueue(_) | CloseConnection(_)
            | CloseAllUserConnections(_) | CloseAllConnections(_) | ExportDefinitions(_)
            | ImportDefinitions(_) | ForgetClusterNode(_) | EnableFeatureFlag(_)
            | SetClusterName(_) | SetVmMemoryHighWatermark(_) | SetDiskFreeLimit(_)
            | JoinCluster(_) | StopApp | StartApp | Reset | Version | HashPassword(_)
            | Environment | TraceOn(_) | TraceOff(_) => false,
        }
    }
}
