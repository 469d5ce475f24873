// A node's resources over time, and its memory by pool.

/** @import { Member, Timeline } from "../api.js" */
import { h } from "../lib/dom.js";
import { bytes, pluralize } from "../lib/format.js";
import { table } from "../parts/table.js";
import { figuresAndChart } from "../parts/traffic.js";
import { card } from "../parts/widgets.js";
import { gauge } from "./nodes.js";

/** @type {Record<string, string | undefined>} */
const POOL_CONTENTS = {
  queues: "Messages of in-memory queues, and the indexes of all queues",
  backups: "Indexes and definitions that running backups hold",
  deliveries: "Deliveries that clients have not read",
  publishes: "Partly received and uncommitted publishes",
  caches: "Cached messages of durable queues",
  buffers: "Connection buffers, and publishes that await their confirms",
  shared_bodies: "Message bodies that several shards replicate",
  stream_batches: "Entries that were read for idle stream consumers",
  stream_reads: "Large entries on their way to stream consumers",
  stream_filters: "Filter values of stream consumers",
  keys: "Deduplication and last-value keys",
  consumers: "The state of consumers",
  blocked_publishes: "Blocked AMQP 1.0 publishes",
  silent_nodes: "Messages for in-memory queues on unreachable nodes",
  links: "Messages that shovels and federation links hold",
  http_bodies: "Bodies of HTTP requests, and fetched messages",
  http_work: "Parsed JSON and previews",
  storage: "Caches and write buffers of the storage engine",
  replay: "Log entries that are read back from the disk",
  logging: "Log lines that wait for a slow destination",
  other: "The routing table, the fixed cost of connections, and allocator overhead",
};
/** These pools always count in full, so a full bar would be a false warning. */
const RESERVED_POOLS = ["storage", "replay", "logging"];

/** @param {Member} node @param {Timeline} history */
export function resourceCharts(node, history) {
  /** @type {(title: string, key: "mem_used" | "disk_free" | "fd_used", label: string) => Element} */
  const resource = (title, key, label) =>
    card(
      title,
      figuresAndChart([{ key, label, tone: "accent", now: node[key] }], history, key !== "fd_used"),
    );
  return h(
    "div",
    "columns narrow minor",
    resource("Process memory", "mem_used", "Resident"),
    resource("Disk space", "disk_free", "Free"),
    resource("File descriptors", "fd_used", "Open"),
  );
}

/** @param {Member} node Must have statistics. */
export function memoryCard({ memory_pools: pools, memory_ceiling: ceiling }) {
  const isReserved = (/** @type {{name: string}} */ { name }) => RESERVED_POOLS.includes(name);
  const inUse = pools
    .filter((pool) => pool.used_bytes > 0)
    .sort((a, b) => +isReserved(a) - +isReserved(b) || b.used_bytes - a.used_bytes);
  const total = pools.reduce((sum, pool) => sum + pool.used_bytes, 0);
  const body = table(inUse, "No pool is in use.", [
    { title: "Pool", cell: (pool) => pool.name },
    { title: "Contents", cell: (pool) => POOL_CONTENTS[pool.name], wide: true },
    { title: "Used", cell: (pool) => bytes(pool.used_bytes), end: true },
    {
      title: "Limit",
      cell: (pool) =>
        isReserved(pool)
          ? h("span", "muted", "reserved")
          : gauge(bytes(pool.limit_bytes), pool.used_bytes, pool.limit_bytes),
    },
  ]);
  const note = `Not shown: ${pluralize(pools.length - inUse.length, "empty pool")}. Reserved pools count in full, so the total can exceed the resident memory.`;
  return card(
    "Memory by pool",
    [body, !!ceiling && h("footer", "muted", note)],
    !!ceiling && h("span", "muted", `${bytes(total)} of ${bytes(ceiling)}`),
  );
}
