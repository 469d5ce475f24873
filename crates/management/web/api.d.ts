// Response types of the HTTP API, limited to the fields that the management UI reads.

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
export type Session = {
  name: string;
  tags: string[];
  node: string;
  cluster_name: string;
  vhosts: { name: string; declares: boolean }[];
};
export type AllowedNames = Record<"configure" | "write" | "read", string[]>;

export type Totals = {
  messages?: number;
  messages_ready?: number;
  messages_unacknowledged?: number;
  message_stats?: Stats;
};
/** What cluster-wide totals lack during an outage. */
export type Coverage = {
  partial: boolean;
  silent_nodes: string[];
  unavailable: { shards: number; messages: number; uncounted_shards: number };
};
export type Sums = Coverage & { message_stats: Stats; queue_totals: Totals };
export type Overview = Sums & {
  product_version: string;
  object_totals: Record<string, number>;
  listeners?: Listener[];
};
export type Listener = { node: string; protocol: string; port: number };
export type Metrics = Record<"publish" | "deliver" | "ready" | "unacked", number>;
export type Sample = Metrics & { age_ms: number; partial: boolean };
export type Load = { processors_used: number; round_trips_ms: Record<string, number> };
export type History = {
  /** Set by the UI, not the API: the span that was requested. */
  span: { seconds: number; label: string; axis: string[] };
  step_ms: number;
  samples: Sample[];
  latest?: Metrics | null;
  busiest: (Named & Metrics & { consumers: number })[];
  loads: Record<string, Load | undefined>;
};
/** A cluster node. Only the first three fields are present if the node is not running. */
export type Member = {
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
};

export type Finding = {
  check: string;
  severity: "error" | "warning";
  summary: string;
  remedy: string;
  vhost?: string;
  queue?: string;
  exchange?: string;
  shovel?: string;
  node?: string;
};
export type Diagnosis = { findings: Finding[]; partial: boolean };

export type Placement = {
  shard: number;
  state?: string;
  leader: string | null;
  replicas: string[] | null;
  pinned_to?: string | null;
  lag?: number | null;
  queues?: number;
};
export type Move = { shard: number; what: string; from: string | null; to: string | null };
export type Ring = {
  members: { name: string; up: boolean; zone?: string | null; weight?: number }[];
  placements: Placement[];
  moves: Move[];
};
/** Each node's counts are given before and after the moves. */
export type MovePreview = {
  moves: Move[];
  nodes: { name: string; leaders: number[]; replicas: number[] }[];
  fewest_replicas: number | null;
  refusal?: string | null;
  needs_force?: boolean;
  queues_in_memory?: number;
};
export type WhatIf = {
  node: string;
  event: "loss" | "return";
  leaders: (string | null)[];
  cluster_has_majority: boolean;
  queues_lost: number;
  connections_lost: number;
};
export type Replicas = {
  shard: number;
  replicas: { node: string; state: string }[];
  lags: Record<string, number | undefined>;
};

export type QueueOrExchange = Named & {
  type: string;
  durable: boolean;
  auto_delete: boolean;
  exclusive?: boolean;
  internal?: boolean;
  arguments: Fields;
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
    consumers?: number;
    message_bytes?: number;
    paused?: boolean;
    messages_parked?: number;
    messages_delayed?: number;
    messages_dead_lettering?: number;
    deduplication_keys?: number;
    messages_deduplicated?: number;
    oldest_message_age_ms?: number;
    head_message_timestamp?: number;
    delivery_limit?: number | "unlimited";
    rules?: QueueSetting[];
    consumer_details?: Consumer[];
  };
export type StoredOffset = { name: string; offset: number; offset_lag: number };
/** Only `vhost`, `name` and `state` are set while the stream is down. */
export type Stream = Named & {
  state: string;
  first_offset: number;
  next_offset: number;
  messages: number;
  bytes: number;
  segments: number;
  last_timestamp_ms: number;
  consumer_details: {
    consumer_tag: string;
    connection: string;
    next_offset: number;
    offset_lag: number;
  }[];
  offsets: StoredOffset[];
};
export type Message = {
  exchange: string;
  routing_key: string;
  redelivered: boolean;
  properties: Fields & { headers?: Fields };
  payload: string;
  payload_bytes: number;
  payload_encoding: string;
  age_ms: number;
  reason?: string;
};
export type BulkResult = { messages: number; more: boolean };
export type ReturnResult = BulkResult & Record<"queues" | "missing", Record<string, number>>;
export type Binding = {
  vhost: string;
  source: string;
  destination: string;
  destination_type: string;
  routing_key: string;
  arguments: Fields;
  properties_key: string;
};

export type Client = Named & { user: string; node: string; state?: string };
export type Connection = Client &
  Stats & {
    user_provided_name?: unknown;
    channels?: number;
    ssl_protocol: string | null;
    auth_mechanism: string;
    timeout: number;
    connected_at: number;
    client_properties: Fields;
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
  consumer_details?: Consumer[];
};
export type Consumer = {
  consumer_tag: string;
  queue: Named;
  ack_required: boolean;
  prefetch_count: number;
  activity_status: string;
  channel_details: { name: string; user: string; node: string };
};

export type Vhost = Totals & {
  name: string;
  description: string;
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
export type Preview = {
  matched: number;
  outranked: number;
  complete: boolean;
  items: { name: string; kind: string; outranked_by: string | null }[];
};
type LinkStatus = { vhost: string; node: string; forwarded: number; failed_end?: string };
export type Shovel = LinkStatus & { name: string; state: string; reason?: string } & {
  [key in `${"src" | "dest"}_${"uri" | "queue" | "exchange"}`]?: string;
};
export type FederationLink = LinkStatus & {
  id: string;
  type: string;
  upstream: string;
  status: string;
  exchange?: string;
  queue?: string;
  error?: string;
};
export type Upstream = {
  vhost: string;
  name: string;
  state: string;
  uris: string[];
  error?: string;
};
export type Limits = { vhost?: string; user?: string; value: Record<string, number> };
export type ImportReport = Fields & {
  creates: Record<string, number>;
  changes: Record<string, number>;
  changed_users: { name: string; changes: string[] }[];
  without_effect: { object: string; what: string }[];
};
export type Log = { node: string; lines: { text: string }[]; next: number; lost: number };

export type Destination = {
  name: string;
  is_exchange: boolean;
  bindings: number;
  keys: string[];
  rate?: number;
  messages?: number;
};
export type Source = {
  name: string;
  type: string;
  alternate: string | null;
  rate: number;
  end_count: number;
  ends: Destination[];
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
export type Topology = {
  binding_count: number;
  exchange_count: number;
  exchanges: Source[];
  dead_letter_count: number;
  dead_letters: DeadLetterSource[];
};
export type BindingMatch = {
  matched: boolean;
  why: string;
  destination: string;
  destination_type: string;
  routing_key: string;
  arguments: Fields;
};
export type Step = {
  exchange: string;
  type: string;
  via: string | { alternate_of?: string };
  bindings: BindingMatch[];
  alternate: string | null;
  alternate_outcome: string | null;
  /** Whether the message takes one of the matching bindings, chosen at random. */
  random?: boolean;
  /** Whether the exchange keeps the message for later bindings. */
  remembers?: boolean;
};
export type Explanation = {
  /** Set by the UI, not the API: why the trace request failed. */
  failure?: string;
  error: string | null;
  unroutable: string | null;
  queues: { name: string }[];
  steps: Step[];
};
