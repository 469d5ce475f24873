// Response types of the HTTP API. Those of RabbitMQ's routes come first, and are limited to the
// fields that the management UI reads.

export type Fields = Record<string, unknown>;
export type Named = { vhost: string; name: string };
export type Stats = Record<`${string}_details`, { rate: number } | undefined>;
export type Page<T> = {
  items: T[];
  page: number;
  page_count: number;
  filtered_count: number;
  total_count: number;
  /** Set by the UI, not the API: why the node rejected the search. */
  errorMessage?: string;
  /** Set by the UI from a response header: the nodes whose rows or counts are missing. */
  silentNodes?: string | null;
};

export type Totals = {
  messages?: number;
  messages_ready?: number;
  messages_unacknowledged?: number;
  message_stats?: Stats;
};
export type Sums = Coverage & { message_stats: Stats; queue_totals: Totals };
export type Overview = Sums & {
  product_version: string;
  churn_rates: Stats;
  object_totals: Record<string, number>;
  listeners?: Listener[];
};
export type Listener = { node: string; protocol: string; port: number };
export type Point = {
  age_ms: number;
  partial: boolean;
  values: Record<string, number | undefined>;
};
/** The data of a chart, which the UI builds. */
export type Timeline = {
  points: Point[];
  step_ms: number;
  span: { seconds: number; label: string; axis: string[] };
};
export type ChartHistory = History & Timeline;
/** A cluster node. Only the first three fields are present if the node did not respond. */
export type Member = Stats & {
  name: string;
  running: boolean;
  being_drained: boolean;
  serves_clients: boolean;
  uptime: number;
  processors: number;
  connections: number;
  mem_used: number;
  mem_limit: number;
  mem_alarm: boolean;
  memory_ceiling: number | null;
  memory_pools: { name: string; used_bytes: number; limit_bytes: number }[];
  disk_free?: number;
  disk_free_limit: number;
  disk_free_alarm: boolean;
  fd_used: number;
  fd_total: number;
  sockets_used: number;
  sockets_total: number;
  cluster_links: { name: string }[];
  message_stats?: Stats;
  os_pid: string;
  applications: { version: string }[];
  config_files: string[];
  log_files: string[];
  db_dir?: string;
  messages_discarded?: Record<string, number>;
};

export type QueueOrExchange = Named & {
  type: string;
  durable: boolean;
  auto_delete: boolean;
  exclusive?: boolean;
  internal?: boolean;
  arguments: Fields;
  previous_arguments?: Fields;
  policy?: string | null;
  operator_policy?: string | null;
  effective_policy_definition?: Fields;
  message_stats?: Stats;
};
export type QueueSetting = {
  key: string;
  value: unknown;
  source: "argument" | "policy" | "operator_policy";
};
export type Queue = QueueOrExchange &
  Totals & {
    state: string;
    node: string | null;
    members?: string[];
    shard?: number;
    consumers?: number;
    consumer_capacity?: number;
    memory?: number;
    message_bytes?: number;
    paused?: boolean;
    full?: boolean;
    throttled?: boolean;
    messages_refused?: number;
    messages_parked?: number;
    messages_delayed?: number;
    messages_dead_lettering?: number;
    groups_blocked?: number;
    messages_waiting_for_group?: number;
    messages_ungrouped?: number;
    deduplication_keys?: number;
    messages_deduplicated?: number;
    messages_discarded?: Record<string, number>;
    oldest_message_age_ms?: number;
    head_message_timestamp?: number;
    delivery_limit?: number | "unlimited";
    rules?: QueueSetting[];
    consumer_details?: Consumer[];
    owner_pid_details?: { name: string };
  };
/** A stream whose `state` is `running` has all its fields. */
export type RunningStream = Required<Stream>;
export type Message = {
  exchange: string;
  routing_key: string;
  redelivered: boolean;
  properties: Fields & { headers?: Fields };
  payload: string;
  payload_bytes: number;
  payload_encoding: string;
  amqp10?: Partial<
    Record<"properties" | "application_properties" | "message_annotations" | "footer", Fields>
  > & { body?: unknown; body_truncated?: boolean };
  age_ms: number;
  id?: string;
  reason?: string;
};
export type DelayedMessage = Message & { id: string; due_ms: number };
export type RetainedMessage = Message & { topic: string; qos: number; expires_ms?: number };
export type RetainedPage = {
  messages: RetainedMessage[];
  total?: number;
  next?: string;
  /** Set by the UI if the user may not subscribe to the filter. */
  refusal?: string;
};
export type StreamMessage = Message & { offset: number; timestamp_ms: number };
export type SearchPage = {
  messages: Message[];
  examined: number;
  total: number;
  more: boolean;
  from?: string;
  unsearched?: number;
};
export type StreamPage = {
  messages: StreamMessage[];
  first_offset: number;
  next_offset: number;
  resume_offset: number;
};
export type ReturnResult = BulkResult & Record<"queues" | "missing", Record<string, number>>;
export type Binding = {
  vhost: string;
  source: string;
  destination: string;
  destination_type: string;
  routing_key: string;
  arguments: Fields;
  properties_key: string;
  matched?: number | null;
  uncounted?: string | null;
  match_rate?: number | null;
  idle_seconds?: number | null;
  observed_seconds?: number | null;
};
export type BindingGroup = { group: string; bindings: number; peers: number };
export type BindingRow = (Binding | BindingGroup) & { rate?: number; messages?: number };

export type Client = Named & { user: string; node: string; state?: string };
export type Connection = Client &
  Stats & {
    user_provided_name?: unknown;
    protocol: string;
    container_id?: string;
    channels?: number;
    ssl_protocol: string | null;
    peer_cert_subject?: string | null;
    peer_cert_issuer?: string | null;
    peer_cert_validity?: string | null;
    message_stats?: Stats;
    auth_mechanism: string;
    timeout: number;
    connected_at: number;
    client_properties: Fields;
  };
export type AmqpLink = {
  handle: number;
  link_name: string;
  credit: number;
  delivery_count: number;
};
export type AmqpSession = {
  channel_number: number;
  incoming_window: number;
  remote_incoming_window: number;
  outgoing_unsettled_deliveries: number;
  incoming_links: (AmqpLink & {
    target_address: string | null;
    snd_settle_mode: string;
    unconfirmed_messages: number;
  })[];
  outgoing_links: (AmqpLink & {
    source_address: string;
    queue_name: string;
    send_settled: boolean;
    filter: { name: unknown; value: unknown }[];
  })[];
};
export type Channel = Client & {
  confirm: boolean;
  transactional: boolean;
  consumer_count: number;
  prefetch_count: number;
  messages_unacknowledged: number;
  messages_unconfirmed: number;
  message_stats: Stats;
  connection_details: { name: string };
  user_provided_name?: string;
  consumer_details?: Consumer[];
};
export type Consumer = {
  consumer_tag: string;
  user_provided_name?: string;
  queue: Named;
  ack_required: boolean;
  prefetch_count: number;
  activity_status: string;
  channel_details: Record<"name" | "connection_name" | "protocol" | "user" | "node", string>;
};

export type Vhost = Totals & {
  name: string;
  description: string;
  tags: string[];
  default_queue_type: string;
  protected_from_deletion: boolean;
};
export type User = {
  name: string;
  tags: string[];
  password_hash: string;
  hashing_algorithm: string;
};
export type Permission = {
  user: string;
  vhost: string;
  exchange?: string;
  configure?: string;
  write: string;
  read: string;
};
export type Policy = Named & {
  pattern: string;
  "apply-to": string;
  priority: number;
  definition: Fields;
};
export type Limits = {
  vhost?: string;
  user?: string;
  value: Record<string, number>;
  usage?: { bytes: number; blocked: boolean };
};

/** A destination that only a trace shows has no rate or length. */
export type Destination = Pick<TopologyDestination, "name" | "is_exchange" | "bindings" | "keys"> &
  Partial<TopologyDestination>;
export type Trace = Pick<Explanation, "error" | "unroutable" | "queues" | "steps"> & {
  /** Set by the UI, not the API: why the trace request failed. */
  failure?: string;
};

// Everything below is generated by crates/api-types/tests/typescript.rs.
export type Accuracy = "exact" | "estimated" | "unknown";
export type AllowedNames = {
  configure: string[];
  write: string[];
  read: string[];
};
export type BindingMatch = {
  matched: boolean;
  why: string;
  destination_type: DestinationType;
  destination: string;
  routing_key: string;
  arguments: Record<string, unknown>;
};
export type BlockedGroup = {
  key: string;
  reason: string;
  consumer: string | null;
  connection: string | null;
  age_ms: number;
  count: number;
};
export type BoundedTarget = {
  messages: number;
  bytes: number;
  room_messages?: number;
  room_bytes?: number;
  excess: number;
  expires?: boolean;
};
export type BulkResult = {
  messages: number;
  more: boolean;
  from?: string;
  examined?: number;
  total?: number;
  queues?: Record<string, number>;
  missing?: Record<string, number>;
  bounded_targets?: Record<string, BoundedTarget>;
  unsearched?: number;
};
export type BusyQueue = {
  publish: number;
  deliver: number;
  ready: number;
  unacked: number;
  consumers: number;
  vhost: string;
  name: string;
};
export type ChangedObject = {
  kind: string;
  vhost: string | null;
  name: string;
  before: unknown;
  after: unknown;
  secret_changed: boolean;
  cause: string | null;
};
export type ChangedUser = {
  name: string;
  changes: string[];
};
export type Coverage = {
  silent_nodes: string[];
  partial: boolean;
  unavailable: UnavailableShards;
};
export type DeadLetterSource = {
  queue: string;
  exchange: string;
  routing_key: string | null;
  is_direct_to_queue: boolean;
  standalone: boolean;
  rate: number;
  queue_rate: number;
  messages: number;
};
export type DestinationType = "queue" | "exchange";
export type Diagnosis = {
  findings: Finding[];
  partial: boolean;
};
export type DrainPreview = {
  moves: Move[];
  nodes: ShareChange[];
  fewest_replicas: number | null;
  refusal: string | null;
  needs_force: boolean;
  queues_in_memory: number;
};
export type EffectiveChange = {
  kind: string;
  vhost: string;
  names: string[];
  count: number;
  settings: SettingChange[];
};
export type EffectiveSetting = {
  value: unknown;
  source: string;
  policy: string | null;
};
export type ExchangeRates = {
  age_ms: number;
  publish_in: number;
  publish_out: number;
};
export type ExchangeTraffic = {
  observation: Observation;
  rates: ExchangeRates[];
  keys_refused: string | null;
  routed_keys: KeyCount[];
  unroutable_keys: KeyCount[];
  more_keys: boolean;
};
export type Explanation = {
  node: string;
  applied_index: number;
  ring_epoch: number;
  user: string | null;
  queue_write_checks: boolean;
  vhost: string;
  exchange: string;
  routing_key: string;
  headers: Record<string, unknown>;
  error: string | null;
  unroutable: string | null;
  queues: RoutedQueue[];
  steps: Step[];
};
export type FederationLink = {
  id: string;
  type: string;
  upstream: string;
  status: string;
  uri: string;
  exchange?: string;
  upstream_exchange?: string;
  queue?: string;
  upstream_queue?: string;
  policy?: string;
  consumer_tag?: string;
  vhost: string;
  node: string;
  timestamp: string;
  forwarded: number;
  pending: number;
  dropped: number;
  blocked_status: string;
  stuck?: string;
  failed_end?: string;
  halted?: boolean;
  error?: string;
};
export type Finding = {
  check: string;
  severity: Severity;
  summary: string;
  remedy: string;
  vhost?: string;
  queue?: string;
  exchange?: string;
  shovel?: string;
  node?: string;
};
export type History = {
  step_ms: number;
  samples: Sample[];
  busiest: BusyQueue[];
  loads: Record<string, Load>;
  latest?: Metrics;
};
export type ImportReport = {
  vhosts: number;
  users: number;
  permissions: number;
  topic_permissions: number;
  exchanges: number;
  queues: number;
  bindings: number;
  policies: number;
  parameters: number;
  global_parameters: number;
  limits: number;
  creates: ObjectCounts;
  changes: ObjectCounts;
  changed_users: ChangedUser[];
  without_effect: WithoutEffect[];
  skipped: number;
  preview: Preview | null;
};
export type KeyCount = {
  routing_key: string;
  messages: number;
  last_seen: string;
};
export type LinkBacklog = {
  component: string;
  name: string;
  id?: string;
  exchange?: string;
  queue?: string;
  lost_on_stop: number;
  lost_on_delete: number;
  is_lower_bound: boolean;
};
export type Load = {
  processors_used: number;
  round_trips_ms: Record<string, number>;
};
export type Log = {
  node: string;
  lines: LogLine[];
  next: number;
  lost: number;
};
export type LogLine = {
  number: number;
  text: string;
};
export type Metrics = {
  publish: number;
  deliver: number;
  ready: number;
  unacked: number;
  consumers: number;
};
export type Move = {
  shard: number;
  what: MoveKind;
  from: string | null;
  to: string | null;
};
export type MoveKind = "replica" | "leadership";
export type MovePreview = {
  moves: Move[];
  nodes: ShareChange[];
  fewest_replicas: number | null;
};
export type NodeEvent = "loss" | "return";
export type ObjectCounts = {
  vhosts: number;
  users: number;
  permissions: number;
  topic_permissions: number;
  exchanges: number;
  queues: number;
  bindings: number;
  policies: number;
  parameters: number;
  global_parameters: number;
  limits: number;
};
export type Observation = {
  seconds: number | null;
  nodes: ObservedNode[];
};
export type ObservedNode = {
  name: string;
  seconds: number | null;
};
export type Placement = {
  shard: number;
  state: ShardState;
  lost: boolean;
  leader: string | null;
  preferred_leader: string | null;
  replicas: (string | null)[] | null;
  members: ShardMember[];
  pinned_to: string | null;
  lag: number | null;
  queues?: number;
};
export type PolicyMatch = {
  name: string;
  kind: string;
  outranked_by: string | null;
};
export type PolicyPreview = {
  matched: number;
  outranked: number;
  complete: boolean;
  items: PolicyMatch[];
};
export type Preview = {
  added: number;
  changed: number;
  removed: number;
  objects: ChangedObject[];
  queues: QueueLoss[];
  settings?: EffectiveChange[];
  more_settings?: number;
  warnings?: string[];
};
export type PublisherSequence = {
  name: string;
  sequence: number;
};
export type QueueLoss = {
  vhost: string;
  name: string;
  messages: number;
  expired: number;
  overflowed: number;
  deleted: number;
  at_risk: number;
  dropped_at_expiry: number;
  deletes_queue: boolean;
  refuses_publishes: boolean;
  dead_letter_exchange: string | null;
  accuracy: Accuracy;
};
export type QuorumStatus = {
  vhost: string;
  name: string;
  shard: number;
  asked: string;
  lags: Record<string, number>;
  leader: string | null;
  preferred_leader: string | null;
  pinned_to: string | null;
  replicas: Replica[];
  term: number | null;
  commit_index: number | null;
  changing: boolean | null;
};
export type ReachedVia = "publish" | { binding_from: string } | { alternate_of: string };
export type Remaining = "unlimited" | number;
export type Replica = {
  node: string | null;
  state: string;
  draining: boolean;
  last_index: number | null;
};
export type Ring = {
  epoch: number;
  shards: number;
  default_replicas: number;
  shards_per_node: number;
  members: RingMember[];
  owners: (string | null)[];
  placements: Placement[];
  moves: Move[];
  given: Move[];
};
export type RingMember = {
  node: string;
  name: string;
  address: string;
  up: boolean;
  incarnation: number;
  zone: string | null;
  weight: number;
  shards_owned: number;
  shards_placed: number;
};
export type RoutedQueue = {
  name: string;
  node: string | null;
  left_out?: boolean;
  full?: string;
  room_bytes?: number;
};
export type RoutingChange = {
  id: number;
  time: string;
  user: string | null;
  peer: string | null;
  via: string;
  action: string;
  cause: string | null;
  undoes: number | null;
  objects: ChangedObject[];
  more_objects: number;
  summary: RoutingChangeSummary | null;
};
export type RoutingChangeSummary = {
  counts: Record<string, number>;
  vhosts: string[];
};
export type RoutingHistory = {
  changes: RoutingChange[];
  diff: RoutingNetChange | null;
  next_before: number | null;
  truncated: boolean;
  oldest_id: number | null;
  newest_id: number | null;
};
export type RoutingNetChange = {
  first_id: number | null;
  last_id: number | null;
  objects: ChangedObject[];
  more_objects: number;
  summarized_changes: number;
};
export type RoutingUndo = {
  undoes: number;
  id: number | null;
  objects: ChangedObject[];
  more_objects: number;
  queues?: QueueLoss[];
  settings?: EffectiveChange[];
  more_settings?: number;
  warnings?: string[];
  skipped?: ChangedObject[];
  more_skipped?: number;
};
export type Sample = {
  age_ms: number;
  publish: number;
  deliver: number;
  ready: number;
  unacked: number;
  partial: boolean;
  rates: Record<string, number>;
  mem_used?: number;
  fd_used?: number;
  disk_free?: number;
};
export type Session = {
  name: string;
  tags: string[];
  node: string;
  cluster_name: string;
  vhosts: SessionVhost[];
};
export type SessionVhost = {
  name: string;
  declares: boolean;
};
export type SettingChange = {
  key: string;
  before: EffectiveSetting | null;
  after: EffectiveSetting | null;
};
export type Severity = "error" | "warning";
export type ShardMember = {
  node: string;
  voter: boolean;
  state: string;
};
export type ShardState = "running" | "degraded" | "unreachable" | "no-leader" | "no-quorum";
export type ShareChange = {
  name: string;
  leaders: number[];
  replicas: number[];
};
export type Shovel = {
  name: string;
  type: string;
  state: string;
  src_uri?: string;
  src_vhost?: string;
  src_protocol?: string;
  dest_uri?: string;
  dest_vhost?: string;
  dest_protocol?: string;
  src_address?: string;
  dest_address?: string;
  src_queue?: string;
  src_exchange?: string;
  src_exchange_key?: string;
  dest_queue?: string;
  dest_exchange?: string;
  dest_exchange_key?: string;
  unroutable?: number;
  remaining?: Remaining;
  remaining_unacked?: Remaining;
  vhost: string;
  node: string;
  timestamp: string;
  forwarded: number;
  pending: number;
  dropped: number;
  blocked_status: string;
  stuck?: string;
  failed_end?: string;
  halted?: boolean;
  reason?: string;
};
export type Step = {
  exchange: string;
  type: string;
  random: boolean;
  remembers: boolean;
  via: ReachedVia;
  bindings: BindingMatch[];
  alternate: string | null;
  alternate_outcome: string | null;
};
export type StoredOffset = {
  name: string;
  offset: number;
  offset_lag: number;
};
export type Stream = {
  name: string;
  vhost: string;
  arguments: Record<string, unknown>;
  state: string;
  leader?: string;
  first_offset?: number;
  next_offset?: number;
  messages?: number;
  bytes?: number;
  segments?: number;
  last_timestamp_ms?: number;
  epoch?: number;
  consumers?: number;
  max_offset_lag?: number;
  consumer_details?: StreamReader[];
  offsets?: StoredOffset[];
  publishers?: PublisherSequence[];
};
export type StreamReader = {
  consumer_tag: string;
  connection: string;
  node: string;
  next_offset: number;
  offset_lag: number;
};
export type Top = {
  by: string;
  rows: TopRow[];
  total: TopRow;
  silent_nodes: string[];
  unavailable_shards: number[];
};
export type TopRow = {
  vhost?: string;
  name?: string;
  shard?: number;
  leader?: string;
  connections?: number;
  publish_rate?: number;
  deliver_rate?: number;
  bytes_in_rate?: number;
  bytes_out_rate?: number;
  messages?: number;
  consumers?: number;
};
export type Topology = {
  binding_count: number;
  exchange_count: number;
  exchanges: TopologyExchange[];
  dead_letter_count: number;
  dead_letters: DeadLetterSource[];
  observation: Observation;
};
export type TopologyDestination = {
  name: string;
  is_exchange: boolean;
  bindings: number;
  keys: string[];
  matched: number | null;
  match_rate: number;
  rate: number;
  messages: number;
};
export type TopologyExchange = {
  name: string;
  type: string;
  alternate: string | null;
  rate: number;
  messages: number;
  end_count: number;
  ends: TopologyDestination[];
};
export type UnackedMessage = {
  age_ms: number;
  delivery_count: number;
  payload_bytes: number;
  consumer: string | null;
  connection: string | null;
  user: string | null;
};
export type UnavailableShards = {
  shards: number;
  messages: number;
  uncounted_shards: number;
};
export type Upstream = {
  vhost: string;
  name: string;
  uris: string[];
  state: string;
  error?: string;
};
export type Verdict = {
  state: string;
  summary: string;
  findings: Finding[];
};
export type WatchedBinding = {
  source: string;
  destination_type: DestinationType;
  destination: string;
  routing_key: string;
  arguments: Record<string, unknown>;
};
export type WatchedMessage = {
  time: string;
  exchange: string;
  routing_key: string;
  publisher: WatchedPublisher | null;
  dead_letter_of: string | null;
  route: WatchedRoute | null;
  properties: Record<string, unknown> | null;
  payload_bytes: number;
  payload_encoding: string;
  payload: string;
};
export type WatchedMessages = {
  messages: WatchedMessage[];
  skipped: number;
  unobserved_nodes: string[];
  notes: string[];
  cursor: string;
};
export type WatchedPublisher = {
  user: string;
  connection: string | null;
  user_provided_name: string | null;
  node: string;
};
export type WatchedRoute = {
  bindings: WatchedBinding[];
  binding_count: number;
  queues: string[];
  queue_count: number;
};
export type WhatIf = {
  node: string;
  event: NodeEvent;
  leaders: (string | null)[];
  cluster_has_majority: boolean;
  queues_lost: number;
  connections_lost: number;
};
export type WithoutEffect = {
  object: string;
  what: string;
};
