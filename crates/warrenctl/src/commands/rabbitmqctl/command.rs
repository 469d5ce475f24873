//! clap definitions of the rabbitmqctl-compatible commands and their arguments. The doc comments
//! are the `--help` text; the parent module executes the commands.

use clap::{Args, Subcommand};

use super::{lifecycle, plugins, probes, streams};
use crate::commands::links::{Named, federation};
use crate::commands::listing::ListOptions;
use crate::commands::topology::{parameter, vhost};
use crate::commands::users::user::Force;

/// The rabbitmqctl-compatible commands.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub enum Command {
    /// List queues, as rabbitmqctl does.
    #[command(after_help = "Example: warrenctl list_queues -p / name messages consumers")]
    ListQueues(Queues),
    /// List exchanges, as rabbitmqctl does.
    #[command(after_help = "Example: warrenctl list_exchanges -p / name type")]
    ListExchanges(Columns),
    /// List bindings, as rabbitmqctl does.
    #[command(after_help = "Example: warrenctl list_bindings -p /")]
    ListBindings(Columns),
    /// List connections, as rabbitmqctl does.
    #[command(after_help = "Example: warrenctl list_connections user peer_host peer_port state")]
    ListConnections(AllColumns),
    /// List MQTT connections without WebSockets, as rabbitmqctl does.
    #[command(after_help = "Example: warrenctl list_mqtt_connections client_id user")]
    ListMqttConnections(AllColumns),
    /// List MQTT connections over WebSockets, as rabbitmqctl does.
    #[command(after_help = "Example: warrenctl list_web_mqtt_connections client_id user")]
    ListWebMqttConnections(AllColumns),
    /// List STOMP connections, with and without WebSockets.
    #[command(after_help = "Example: warrenctl list_stomp_connections conn_name user")]
    ListStompConnections(AllColumns),
    /// List channels, as rabbitmqctl does.
    #[command(after_help = "Example: warrenctl list_channels name consumer_count")]
    ListChannels(AllColumns),
    /// List consumers, as rabbitmqctl does.
    #[command(
        after_help = "Example: warrenctl list_consumers -p / queue_name channel_pid consumer_tag"
    )]
    ListConsumers(Columns),
    /// List virtual hosts, as rabbitmqctl does.
    #[command(after_help = "Example: warrenctl list_vhosts name")]
    ListVhosts(AllColumns),
    /// List users, as rabbitmqctl does.
    #[command(after_help = "Example: warrenctl list_users")]
    ListUsers,
    /// List the permissions in a virtual host, as rabbitmqctl does.
    #[command(after_help = "Example: warrenctl list_permissions -p /")]
    ListPermissions(Vhost),
    /// List a user's permissions, as rabbitmqctl does.
    #[command(after_help = "Example: warrenctl list_user_permissions alice")]
    ListUserPermissions(NameArg),
    /// Create a user; if the password is omitted, it is prompted for or read from standard input.
    #[command(after_help = "Example: warrenctl add_user alice < secret.txt")]
    AddUser(NewUser),
    /// Delete a user.
    #[command(after_help = "Example: warrenctl delete_user alice")]
    DeleteUser(ChangedUser),
    /// Change a user's password; if it is omitted, it is prompted for or read from standard input.
    #[command(after_help = "Example: warrenctl change_password alice < secret.txt")]
    ChangePassword(ChangePassword),
    /// Check whether a user can log in; if the password is omitted, it is prompted for or read from
    /// standard input.
    #[command(after_help = "Example: warrenctl authenticate_user alice < secret.txt")]
    AuthenticateUser(Login),
    /// Remove a user's password, which disables password login.
    #[command(after_help = "Example: warrenctl clear_password alice")]
    ClearPassword(ChangedUser),
    /// Set a user's tags.
    #[command(after_help = "Example: warrenctl set_user_tags alice monitoring")]
    SetUserTags(Tags),
    /// Create a virtual host.
    #[command(
        after_help = "Example: warrenctl add_vhost shop --description Orders --default-queue-type quorum"
    )]
    AddVhost(vhost::Declare),
    /// Update a virtual host's metadata.
    #[command(after_help = "Example: warrenctl update_vhost_metadata shop --tags production,eu")]
    UpdateVhostMetadata(vhost::Declare),
    /// Delete a virtual host.
    #[command(after_help = "Example: warrenctl delete_vhost shop")]
    DeleteVhost(NameArg),
    /// Set a user's permissions in a virtual host.
    #[command(after_help = "Example: warrenctl set_permissions -p shop alice '.*' '.*' '.*'")]
    SetPermissions(Permissions),
    /// Set a user's permissions in every existing virtual host.
    #[command(after_help = "Example: warrenctl set_permissions_globally alice '.*' '.*' '.*'")]
    SetPermissionsGlobally(GlobalPermissions),
    /// Revoke a user's permissions in a virtual host.
    #[command(after_help = "Example: warrenctl clear_permissions -p shop alice")]
    ClearPermissions(NameInVhost),
    /// List the topic permissions in a virtual host.
    #[command(after_help = "Example: warrenctl list_topic_permissions -p /")]
    ListTopicPermissions(Vhost),
    /// List a user's topic permissions.
    #[command(after_help = "Example: warrenctl list_user_topic_permissions alice")]
    ListUserTopicPermissions(NameArg),
    /// Set the routing keys that a user may publish and bind with.
    #[command(after_help = "Example: warrenctl set_topic_permissions -p / alice events '^a' '.*'")]
    SetTopicPermissions(TopicPermissions),
    /// Remove a user's topic permissions.
    #[command(after_help = "Example: warrenctl clear_topic_permissions -p / alice events")]
    ClearTopicPermissions(ClearTopicPermissions),
    /// List policies.
    #[command(after_help = "Example: warrenctl list_policies -p /")]
    ListPolicies(Vhost),
    /// Create or replace a policy.
    #[command(
        after_help = "Example: warrenctl set_policy -p / --apply-to exchanges lost '^events' '{\"alternate-exchange\": \"lost\"}'"
    )]
    SetPolicy(SetPolicy),
    /// Delete a policy.
    #[command(after_help = "Example: warrenctl clear_policy -p / lost")]
    ClearPolicy(NameInVhost),
    /// List operator policies.
    #[command(after_help = "Example: warrenctl list_operator_policies -p /")]
    ListOperatorPolicies(Vhost),
    /// Create or replace an operator policy.
    #[command(
        after_help = "Example: warrenctl set_operator_policy -p / --apply-to queues short '.*' '{\"max-length\": 1000}'"
    )]
    SetOperatorPolicy(SetPolicy),
    /// Delete an operator policy.
    #[command(after_help = "Example: warrenctl clear_operator_policy -p / short")]
    ClearOperatorPolicy(NameInVhost),
    /// List the limits of one or all virtual hosts.
    #[command(after_help = "Example: warrenctl list_vhost_limits --global")]
    ListVhostLimits(VhostLimits),
    /// Set the limits of a virtual host; omitted limits are removed.
    #[command(
        after_help = "Example: warrenctl set_vhost_limits -p shop '{\"max-connections\": 100, \"max-queues\": 50}'"
    )]
    SetVhostLimits(SetVhostLimits),
    /// Remove all limits of a virtual host.
    #[command(after_help = "Example: warrenctl clear_vhost_limits -p shop")]
    ClearVhostLimits(Vhost),
    /// List the limits of one or all users.
    #[command(after_help = "Example: warrenctl list_user_limits --of-user alice")]
    ListUserLimits(UserLimits),
    /// Set a user's limits.
    #[command(
        after_help = "Example: warrenctl set_user_limits alice '{\"max-connections\": 5, \"max-channels\": 50}'"
    )]
    SetUserLimits(SetUserLimits),
    /// Remove one of a user's limits, or `all`.
    #[command(after_help = "Example: warrenctl clear_user_limits alice max-channels")]
    ClearUserLimits(ClearUserLimits),
    /// List the parameters of a virtual host.
    #[command(after_help = "Example: warrenctl list_parameters -p /")]
    ListParameters(Vhost),
    /// Set a parameter of a virtual host.
    #[command(
        after_help = "Example: warrenctl set_parameter -p / federation-upstream origin '{\"uri\": \"amqp://old\"}'"
    )]
    SetParameter(SetParameter),
    /// Remove a parameter of a virtual host.
    #[command(after_help = "Example: warrenctl clear_parameter -p / shovel move")]
    ClearParameter(ClearParameter),
    /// List shovels with their state.
    #[command(after_help = "Example: warrenctl shovel_status")]
    ShovelStatus(ListOptions),
    /// Make a shovel reconnect now.
    #[command(after_help = "Example: warrenctl restart_shovel -p / move")]
    RestartShovel(Named),
    /// Stop and delete a shovel.
    #[command(after_help = "Example: warrenctl delete_shovel -p / move")]
    DeleteShovel(Named),
    /// List federation links with their status.
    #[command(after_help = "Example: warrenctl federation_status --only-down")]
    FederationStatus(federation::List),
    /// Make a federation link reconnect now.
    #[command(after_help = "Example: warrenctl restart_federation_link 1a2b3c4d")]
    RestartFederationLink(federation::LinkId),
    /// List global parameters.
    #[command(after_help = "Example: warrenctl list_global_parameters")]
    ListGlobalParameters,
    /// Set a global parameter.
    #[command(after_help = "Example: warrenctl set_global_parameter owner '\"orders\"'")]
    SetGlobalParameter(parameter::Set),
    /// Remove a global parameter.
    #[command(after_help = "Example: warrenctl clear_global_parameter owner")]
    ClearGlobalParameter(NameArg),
    /// Delete all ready messages from a queue.
    #[command(after_help = "Example: warrenctl purge_queue -p / orders")]
    PurgeQueue(QueueInVhost),
    /// Delete a queue.
    #[command(after_help = "Example: warrenctl delete_queue -p / orders --if-empty")]
    DeleteQueue(DeleteQueue),
    /// Close a connection by name.
    #[command(
        after_help = "Example: warrenctl close_connection '10.0.0.7:40012 -> 10.0.0.1:5672' 'go away'"
    )]
    CloseConnection(Close),
    /// Close all connections of a user.
    #[command(after_help = "Example: warrenctl close_all_user_connections alice 'go away'")]
    CloseAllUserConnections(Close),
    /// Close all connections, or those in a virtual host.
    #[command(after_help = "Example: warrenctl close_all_connections -p shop 'maintenance'")]
    CloseAllConnections(CloseAll),
    /// Export all definitions to a file.
    #[command(after_help = "Example: warrenctl export_definitions cluster.json")]
    ExportDefinitions(File),
    /// Import definitions from a file.
    #[command(after_help = "Example: warrenctl import_definitions cluster.json")]
    ImportDefinitions(Import),
    /// Show a queue's replicas and their leader, as rabbitmq-queues does.
    #[command(after_help = "Example: warrenctl quorum_status -p / orders")]
    QuorumStatus(QueueInVhost),
    /// Show the nodes of the cluster.
    #[command(after_help = "Example: warrenctl cluster_status")]
    ClusterStatus,
    /// Wait until the node is ready to serve clients.
    #[command(after_help = "Example: warrenctl await_startup --timeout 120")]
    AwaitStartup,
    /// Wait until at least COUNT nodes are up.
    #[command(after_help = "Example: warrenctl await_online_nodes 3 --timeout 120")]
    AwaitOnlineNodes(Count),
    /// Permanently remove a node that is down from the cluster.
    #[command(after_help = "Example: warrenctl forget_cluster_node node3")]
    ForgetClusterNode(NameArg),
    /// List the RabbitMQ feature flags that are always enabled.
    #[command(after_help = "Example: warrenctl list_feature_flags")]
    ListFeatureFlags,
    /// Accepted for compatibility; Warren has no feature flags to enable.
    #[command(after_help = "Example: warrenctl enable_feature_flag all")]
    EnableFeatureFlag(NameArg),
    /// Rename the cluster.
    #[command(after_help = "Example: warrenctl set_cluster_name shop")]
    SetClusterName(NameArg),
    /// Set the node's memory limit for messages until its next restart; 0 blocks all publishers.
    #[command(after_help = "Example: warrenctl set_vm_memory_high_watermark absolute 2GiB")]
    SetVmMemoryHighWatermark(Watermark),
    /// Set the node's minimum free disk space until its next restart.
    #[command(after_help = "Example: warrenctl set_disk_free_limit 5GB")]
    SetDiskFreeLimit(Watermark),
    /// Not supported; explains how to add a node.
    #[command(after_help = "Example: warrenctl join_cluster rabbit@node1")]
    JoinCluster(IgnoredArgs),
    /// Not supported; explains how to stop a node.
    #[command(after_help = "Example: warrenctl stop_app")]
    StopApp,
    /// Not supported; explains how to start a node.
    #[command(after_help = "Example: warrenctl start_app")]
    StartApp,
    /// Not supported; explains how to reset a node.
    #[command(after_help = "Example: warrenctl reset")]
    Reset,
    /// Show the node's status.
    #[command(after_help = "Example: warrenctl status")]
    Status(super::size_unit::UnitOption),
    /// Check that the node is reachable and serving clients.
    #[command(after_help = "Example: warrenctl ping")]
    Ping,
    /// Check that the node is running and serving clients, as rabbitmq-diagnostics does.
    #[command(after_help = "Example: warrenctl check_running")]
    CheckRunning,
    /// Check the node for memory and disk alarms, as rabbitmq-diagnostics does.
    #[command(after_help = "Example: warrenctl check_local_alarms")]
    CheckLocalAlarms,
    /// Print this program's version.
    #[command(after_help = "Example: warrenctl version")]
    Version,
    /// Print the cluster's status and all resource lists, for troubleshooting.
    #[command(after_help = "Example: warrenctl report > report.txt")]
    Report,
    /// Hash a password as RabbitMQ does, for definitions files.
    #[command(after_help = "Example: warrenctl hash_password < secret.txt")]
    HashPassword(Secret),
    /// Check that the node's ports are reachable from this host.
    #[command(after_help = "Example: warrenctl check_port_connectivity")]
    CheckPortConnectivity {
        /// Connect to this IP address instead of each listener's own.
        #[arg(long)]
        address: Option<std::net::IpAddr>,
    },
    /// Check whether stopping the node would cause a loss of quorum, as rabbitmq-queues does.
    #[command(after_help = "Example: warrenctl check_if_node_is_quorum_critical")]
    #[command(alias = "check_if_node_is_mirror_sync_critical")]
    CheckIfNodeIsQuorumCritical,
    /// Not supported; explains where to find the configuration.
    #[command(after_help = "Example: warrenctl environment")]
    Environment,
    /// Turn on a virtual host's firehose on all nodes.
    #[command(after_help = "Example: warrenctl trace_on -p /")]
    TraceOn(TracedVhost),
    /// Turn off a virtual host's firehose on all nodes.
    #[command(after_help = "Example: warrenctl trace_off -p /")]
    TraceOff(TracedVhost),
    /// Health checks and node queries.
    #[command(flatten)]
    Probe(probes::Probe),
    /// Commands around a node's start and stop.
    #[command(flatten)]
    Lifecycle(lifecycle::Lifecycle),
    /// The commands of rabbitmq-streams.
    #[command(flatten)]
    Streams(streams::Streams),
    /// The commands of rabbitmq-plugins.
    #[command(flatten)]
    Plugins(plugins::Plugins),
}

/// Arguments of `list_queues`.
#[derive(Debug, Args)]
pub struct Queues {
    #[command(flatten)]
    pub(super) columns: Columns,
    /// List only queues led by this node.
    #[arg(long)]
    pub(super) local: bool,
    /// List only queues that have a leader.
    #[arg(long, conflicts_with = "offline")]
    pub(super) online: bool,
    /// List only queues that have no leader.
    #[arg(long)]
    pub(super) offline: bool,
}

/// Arguments of `close_all_connections`.
#[derive(Debug, Args)]
pub struct CloseAll {
    /// Close only connections in this virtual host.
    #[arg(short = 'p', long = "vhost")]
    pub(super) vhost: Option<String>,
    /// Close connections in all virtual hosts (the default without `--vhost`).
    #[arg(long, conflicts_with = "vhost")]
    pub(super) global: bool,
    /// Maximum number of connections to close; 0 means unlimited.
    #[arg(long, default_value_t = 0)]
    pub(super) limit: usize,
    /// Reason sent to the clients.
    pub(super) reason: String,
}

/// Arguments of `hash_password`.
#[derive(Debug, Args)]
pub struct Secret {
    /// Password; if omitted, it is prompted for or read from the first line of standard input.
    pub(super) secret: Option<String>,
}

/// The `-p` option, which selects a virtual host.
#[derive(Debug, Args)]
pub struct Vhost {
    /// Virtual host.
    #[arg(short = 'p', long = "vhost", default_value = "/")]
    pub(super) vhost: String,
}

/// Arguments of `trace_on` and `trace_off`.
#[derive(Debug, Args)]
pub struct TracedVhost {
    #[command(flatten)]
    option: Vhost,
    /// Virtual host, as an alternative to -p.
    #[arg(value_name = "VHOST", conflicts_with = "vhost")]
    name: Option<String>,
}

impl TracedVhost {
    pub(super) fn name(&self) -> &str {
        self.name.as_deref().unwrap_or(&self.option.vhost)
    }
}

/// Arguments of the list commands that apply to one virtual host.
#[derive(Debug, Args)]
pub struct Columns {
    #[command(flatten)]
    pub(super) vhost: Vhost,
    /// Columns to show.
    #[arg(value_delimiter = ',')]
    pub(super) show: Vec<String>,
}

/// Arguments of the cluster-wide list commands.
#[derive(Debug, Args)]
pub struct AllColumns {
    /// Columns to show.
    #[arg(value_delimiter = ',')]
    pub(super) show: Vec<String>,
}

/// A single name argument.
#[derive(Debug, Args)]
pub struct NameArg {
    /// Name.
    pub(super) name: String,
}

/// A user and a password.
#[derive(Debug, Args)]
pub struct Login {
    /// User name.
    pub(super) name: String,
    /// Password.
    pub(super) secret: Option<String>,
}

/// Arguments of `add_user`.
#[derive(Debug, Args)]
pub struct NewUser {
    #[command(flatten)]
    pub(super) login: Login,
    /// Treat the password as a hash, as printed by `hash_password`.
    #[arg(long)]
    pub(super) pre_hashed_password: bool,
}

/// Arguments of `await_online_nodes`.
#[derive(Debug, Args)]
pub struct Count {
    /// Minimum number of running nodes.
    pub(super) count: usize,
}

/// Arguments of `set_user_tags`.
#[derive(Debug, Args)]
pub struct Tags {
    /// User name.
    pub(super) name: String,
    /// Tags to set.
    pub(super) tags: Vec<String>,
    #[command(flatten)]
    pub(super) force: Force,
}

/// Arguments of `delete_user` and `clear_password`.
#[derive(Debug, Args)]
pub struct ChangedUser {
    /// User name.
    pub(super) name: String,
    #[command(flatten)]
    pub(super) force: Force,
}

/// Arguments of `change_password`.
#[derive(Debug, Args)]
pub struct ChangePassword {
    #[command(flatten)]
    pub(super) login: Login,
    #[command(flatten)]
    pub(super) force: Force,
}

/// Arguments of `set_topic_permissions`.
#[derive(Debug, Args)]
pub struct TopicPermissions {
    #[command(flatten)]
    pub(super) user: NameInVhost,
    /// Topic exchange.
    pub(super) exchange: String,
    /// Pattern of the routing keys that the user may publish with.
    pub(super) write: String,
    /// Pattern of the binding keys that the user may bind with.
    pub(super) read: String,
}

/// Arguments of `clear_topic_permissions`.
#[derive(Debug, Args)]
pub struct ClearTopicPermissions {
    #[command(flatten)]
    pub(super) user: NameInVhost,
    /// Remove only the topic permissions for this exchange.
    pub(super) exchange: Option<String>,
}

/// Arguments of `set_policy` and `set_operator_policy`.
#[derive(Debug, Args)]
pub struct SetPolicy {
    #[command(flatten)]
    pub(super) vhost: Vhost,
    /// Priority; if several policies match, the highest priority wins.
    #[arg(long, default_value_t = 0, allow_hyphen_values = true)]
    pub(super) priority: i64,
    /// Kind of object that the policy applies to.
    #[arg(long, default_value = "all")]
    pub(super) apply_to: String,
    /// Policy name.
    pub(super) name: String,
    /// Regular expression matched against queue and exchange names.
    pub(super) pattern: String,
    /// Policy definition, as JSON.
    #[arg(value_parser = parameter::json_value)]
    pub(super) definition: serde_json::Value,
}

/// A user or a policy in a virtual host.
#[derive(Debug, Args)]
pub struct NameInVhost {
    #[command(flatten)]
    pub(super) vhost: Vhost,
    /// User or policy name.
    pub(super) name: String,
}

/// Arguments of `set_parameter`.
#[derive(Debug, Args)]
pub struct SetParameter {
    #[command(flatten)]
    pub(super) vhost: Vhost,
    /// Component that the parameter belongs to.
    pub(super) component: String,
    #[command(flatten)]
    pub(super) set: parameter::Set,
}

/// Arguments of `clear_parameter`.
#[derive(Debug, Args)]
pub struct ClearParameter {
    #[command(flatten)]
    pub(super) vhost: Vhost,
    /// Component that the parameter belongs to.
    pub(super) component: String,
    /// Parameter name.
    pub(super) name: String,
}

/// Arguments of `list_vhost_limits`.
#[derive(Debug, Args)]
pub struct VhostLimits {
    #[command(flatten)]
    pub(super) vhost: Vhost,
    /// List the limits of all virtual hosts.
    #[arg(long)]
    pub(super) global: bool,
}

/// Arguments of `set_vhost_limits`.
#[derive(Debug, Args)]
pub struct SetVhostLimits {
    #[command(flatten)]
    pub(super) vhost: Vhost,
    /// Limits, as a JSON object.
    #[arg(value_parser = parameter::json_value)]
    pub(super) limits: serde_json::Value,
}

/// Arguments of `list_user_limits`. rabbitmqctl's `--user` is rewritten to `--of-user` before
/// parsing, unless it names the login.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub struct UserLimits {
    /// List only the limits of this user.
    #[arg(long, value_name = "NAME")]
    pub(super) of_user: Option<String>,
    /// List the limits of all users (the default without `--of-user`).
    #[arg(long)]
    pub(super) global: bool,
}

/// Arguments of `set_user_limits`.
#[derive(Debug, Args)]
pub struct SetUserLimits {
    /// User name.
    pub(super) name: String,
    /// Limits, as a JSON object.
    #[arg(value_parser = parameter::json_value)]
    pub(super) limits: serde_json::Value,
}

/// Arguments of `clear_user_limits`.
#[derive(Debug, Args)]
pub struct ClearUserLimits {
    /// User name.
    pub(super) name: String,
    /// Limit to remove, or `all`.
    pub(super) limit: String,
}

/// A user's permissions in a virtual host.
#[derive(Debug, Args)]
pub struct Permissions {
    #[command(flatten)]
    pub(super) user: NameInVhost,
    #[command(flatten)]
    pub(super) patterns: Patterns,
}

/// A user's permissions in all virtual hosts.
#[derive(Debug, Args)]
pub struct GlobalPermissions {
    /// User name.
    pub(super) name: String,
    #[command(flatten)]
    pub(super) patterns: Patterns,
}

/// The patterns of a permission.
#[derive(Debug, Args)]
pub struct Patterns {
    /// Pattern of the resources that the user may declare and delete.
    configure: String,
    /// Pattern of the resources that the user may publish to or use as a binding destination.
    write: String,
    /// Pattern of the resources that the user may consume from or use as a binding source.
    read: String,
}

impl Patterns {
    pub(super) fn all(&self) -> [&String; 3] {
        [&self.configure, &self.write, &self.read]
    }
}

/// A queue in a virtual host.
#[derive(Debug, Args)]
pub struct QueueInVhost {
    #[command(flatten)]
    pub(super) vhost: Vhost,
    /// Queue name.
    pub(super) name: String,
}

/// Arguments of `delete_queue`.
#[derive(Debug, Args)]
pub struct DeleteQueue {
    #[command(flatten)]
    pub(super) queue: QueueInVhost,
    /// Delete the queue only if it has no messages.
    #[arg(short = 'e', long)]
    pub(super) if_empty: bool,
    /// Delete the queue only if it has no consumers.
    #[arg(short = 'u', long)]
    pub(super) if_unused: bool,
}

/// Arguments of `close_connection` and `close_all_user_connections`.
#[derive(Debug, Args)]
pub struct Close {
    /// Connection name or user name.
    pub(super) name: String,
    /// Reason sent to the client.
    pub(super) reason: String,
}

/// Arguments of `export_definitions`.
#[derive(Debug, Args)]
pub struct File {
    /// Output file; use - for standard output.
    pub(super) file: std::path::PathBuf,
}

/// Arguments of `import_definitions`.
#[derive(Debug, Args)]
pub struct Import {
    /// Input file; use - for standard input.
    pub(super) file: std::path::PathBuf,
    #[command(flatten)]
    pub(super) force: Force,
}

/// Arguments of an unsupported command, which are accepted and ignored.
#[derive(Debug, Args)]
pub struct IgnoredArgs {
    /// Accepted for compatibility with rabbitmqctl and ignored.
    #[arg(
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "ARGUMENT"
    )]
    rest: Vec<String>,
}

/// The threshold of the memory or disk alarm.
#[derive(Debug, Args)]
pub struct Watermark {
    /// For memory: FRACTION or `absolute SIZE`. For disk: SIZE or `mem_relative FACTOR`.
    #[arg(required = true, num_args = 1..=2)]
    pub limit: Vec<String>,
}
