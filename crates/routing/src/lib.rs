//! The replicated routing table: cluster membership, declared resources, and message routing.
//!
//! [`Table`] is the state machine of the metadata Raft group. Every node calls [`Table::apply`]
//! with each committed entry and gets identical outcomes, record changes (to persist) and events.
//! Client sessions read their node's table: they call [`Table::route`] for each publish, and
//! [`Table::check_queue`] and the other checks before proposing a declaration. [`Table::explain`]
//! traces a route for an operator.
//!
//! This crate may depend only on `warren-model` and `warren-amqp091` within the workspace.
//!
//! # Invariants
//!
//! - The crate is pure: no I/O, clock, randomness or iteration in hash order. Two tables that
//!   applied the same entries are equal and have the same [`Table::digest`]. So does a table that
//!   [`Table::restore`] rebuilds from [`Table::records`].
//! - The records are the source of truth. Every index (topic tries, header matchers, hash groups,
//!   binding lists) is derived from them by code that `apply` and `restore` share.
//! - `apply` runs the checks that sessions run before proposing, so the two always agree.
//!
//! # Cost
//!
//! Applying a command takes time proportional to the number of objects it adds or removes,
//! regardless of table size. A large deletion only hides its objects, and [`Table::next_sweep`] removes
//! them in steps. Routing takes time proportional to the number of matching bindings
//! (for a headers exchange, all its bindings). A binding takes about 150 bytes.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod arguments;
pub mod changes;
mod command;
mod exchange;
mod history;
pub mod plan;
mod policy;
mod record;
mod record_scope;
mod replay_rules;
mod route;
mod sweep;
mod table;
mod text;
mod update;
mod vhost;

pub use command::aliases::{ARGUMENT_ALIASES, ArgumentAlias, DELAYED_ALIAS};
pub use command::apply::{ApplyOutput, RecordChange, TableEvent, created_definitions};
pub use command::check::{
    CheckResult, binding_record_key, check_exchange_declared, check_exchange_deletion,
    check_not_default, check_queue_declared, exchange_record_key, queue_record_key,
};
pub use command::consumer_groups::ConsumerGroup;
pub use command::import::ImportEffect;
pub use command::import_filter::ImportFilter;
pub use command::members::{NodeRecord, PlacementRecord};
pub use command::mqtt_clients::{ClientState, MqttClient};
pub use exchange::delayed::{DELAYED, DELAYED_TYPE};
pub use exchange::federation_upstream::{FEDERATION_UPSTREAM, HopFilter, RECEIVED_FROM, Site};
pub use exchange::{is_predeclared, picks_one_binding};
pub use history::Retention;
pub use history::replay::{ReplayBinding, ReplayRound};
pub use policy::EffectivePolicy;
pub use policy::comparison::{Setting, SettingChange, SettingOrigin};
pub use policy::group_by::{GroupByError, group_by_argument};
pub use policy::locator::Locator;
pub use policy::matcher::PolicyMatcher;
pub use policy::pattern::{Pattern, PatternError};
pub use policy::proposed::{ProposedPolicies, QueueCopy};
pub use policy::queue_arguments::{QUEUE_VERSION, QUORUM, STREAM, check_consumer, queue_types};
pub use policy::queue_settings::{
    SettingSource, is_setting_policy_key, needs_disk, priority_scale, setting_arguments,
};
pub use policy::restored_copy::is_restored_copy;
pub use policy::skipped::SkippedPolicy;
pub use policy::stream_arguments::stream_consumer;
pub use record::RoutingRecordError;
pub use record::describe::{RecordDescription, describe_record};
pub use record::events::{ChangeEvent, user_limit_name, vhost_limit_name};
pub use record::restore::TableLoader;
pub use record_scope::{is_binding_record, is_record_in_scope, is_record_of_queue};
pub use route::cc_keys;
pub use route::explain::{BindingExplanation, ReachedVia, RouteExplanation, RouteStep};
pub use route::origin::Locality;
pub use route::taken::PathTaken;
pub use route::{Publish, Route, RouteError, RouteTarget};
pub use table::Table;
pub use table::binding_id::BindingId;
pub use table::binding_scan::{BindingCopy, BindingFilter, BindingScan};
pub use table::declarers::VIA_LOCAL;
pub use table::dependencies::Dependencies;
pub use table::forbidden_routes::ForbiddenRoutes;
pub use table::view::{BindingView, ExchangeView, QueueView};
pub use update::changed_arguments;
pub use vhost::default_limits::{DefaultLimits, parse_vhost_limit, parse_vhost_limit_name};
pub use vhost::limits::Limits;
pub use vhost::link_progress::LinkProgress;
pub use vhost::links::LinkState;
pub use vhost::migration::MIGRATING_QUEUE;
pub use vhost::system_exchanges::{
    EVENT_EXCHANGE, EVENT_VHOST, TRACE_EXCHANGE, VHOST_FLAGS_COMPONENT, system_exchanges,
    tracing_key,
};
