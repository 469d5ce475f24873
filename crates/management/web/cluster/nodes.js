// The state and resource use of a node, for the overview and the node views.

/** @import { Listener, Load, Member, Ring } from "../api.js" */
import { h } from "../lib/dom.js";
import { bytes, duration, number, pluralize } from "../lib/format.js";
import { hostsShards } from "../lib/shards.js";
import { badge, empty, facts } from "../parts/widgets.js";

/** A running node has no statistics if they arrive too late. @param {Member} node */
export const hasStatistics = (node) => node.uptime !== undefined;

/** Explains why a node has no statistics. @param {Member} node */
export function noStatistics(node) {
  if (node.running) return empty("Node is running, but its statistics did not arrive in time.");
  return empty("Node not running or unreachable.");
}

/** @param {Member} node @param {Ring | undefined} ring */
export function condition(node, ring) {
  if (!node.running) return "down";
  if (!hasStatistics(node)) return "slow";
  if (node.mem_alarm || node.disk_free_alarm) return "alarm";
  if (!node.serves_clients) return "not serving";
  if (node.being_drained) return hostsShards(ring, node.name) ? "draining" : "drained";
  return "running";
}

/** @param {Member} node Must have statistics. @param {Load | undefined} load @param {Listener[]} listeners */
export function resources(node, load, listeners) {
  const links = node.cluster_links.map(({ name }) => name).sort();
  const used = load?.processors_used;
  return facts({
    CPU: gauge(
      `${number(used && (100 * used) / node.processors)}% of ${pluralize(node.processors, "core")}`,
      used ?? 0,
      node.processors,
    ),
    Memory: gauge(
      `${bytes(node.mem_used)} of ${bytes(node.mem_limit)}`,
      node.mem_used,
      node.mem_limit,
    ),
    "Disk space": `${bytes(node.disk_free)} free`,
    Connections: number(node.connections),
    Ports: h(
      "span",
      "row",
      listeners
        .filter((at) => at.node === node.name)
        .map((at) => badge(`${at.protocol} ${at.port}`)),
    ),
    "Cluster links":
      links.length > 0 &&
      h(
        "span",
        "row",
        links.map((name) => badge(`${name} · ${number(load?.round_trips_ms[name])} ms`)),
      ),
    Uptime: duration(node.uptime),
  });
}

/** @param {string} text @param {number} value @param {number} max */
export function gauge(text, value, max) {
  return h(
    "label",
    "gauge",
    text,
    h("progress", { value, max, class: value > 0.85 * max && "warn" }),
  );
}
