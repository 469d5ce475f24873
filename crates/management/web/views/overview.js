// The overview: problems, message rates, nodes and the busiest queues.

/** @import { History, Member, Ring, Totals } from "../api.js" */
/** @import { ClusterHealth } from "../parts/problems.js" */
import { ApiError, get, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, duration, number, pluralize } from "../lib/format.js";
import { has, scope, session } from "../lib/session.js";
import { hostsShards, leaderlessCount } from "../lib/shards.js";
import { View } from "../lib/view.js";
import { CHECKS, problems } from "../parts/problems.js";
import { table, vhostColumn } from "../parts/table.js";
import { traffic } from "../parts/traffic.js";
import { badge, card, empty, facts, heading, link, state } from "../parts/widgets.js";

/** @typedef {ClusterHealth & {totals: Totals | undefined}} Data */

/** @extends {View<Data>} */
export class OverviewView extends View {
  async load() {
    const vhost = scope.get();
    const [overview, history, nodes, ring, checks] = await Promise.all([
      get("overview"),
      get("history", { vhost }),
      has("monitoring") ? get("nodes") : [],
      has("monitoring") ? get("ring") : undefined,
      Promise.all(CHECKS.map(failureOf)),
    ]);
    // A node without a quorum rejects this request, and the overview must still show its problems.
    const totals = vhost && (checks[0] ? {} : await get(path`vhosts/${vhost}`));
    const cluster = nodes.some((/** @type {Member} */ node) => !node.running)
      ? await get("cluster")
      : undefined;
    return { overview, history, nodes, ring, cluster, checks, totals };
  }

  /** @param {Data} data */
  render(data) {
    const { overview, history, nodes, totals } = data;
    const kinds = ["queue", "exchange", "connection", "channel", "consumer"];
    const counts = kinds.map((kind) => badge(pluralize(overview.object_totals[`${kind}s`], kind)));
    const about = `Cluster ${session.cluster_name} · Warren ${overview.product_version}`;
    // Queues without a leader count as empty. Hide the totals, or they would suggest message loss.
    const isPartial = !!data.checks[0] || leaderlessCount(data.ring) > 0;
    const sums = totals ?? { ...overview.queue_totals, message_stats: overview.message_stats };
    return [
      heading("Overview", about, totals ? badge(`Messages in ${scope.get()}`) : counts),
      h("div", "stack", problems(data)),
      traffic(isPartial ? {} : sums, history),
      nodes.length > 0 &&
        h(
          "div",
          "columns narrow",
          nodes.map((node) => nodeCard(node, data)),
        ),
      card("Busiest queues", busiest(history)),
    ];
  }
}

/** @param {string} check */
async function failureOf(check) {
  try {
    await get(check);
    return "";
  } catch (error) {
    if (error instanceof ApiError && error.status === 503) return error.message;
    throw error;
  }
}

/** @param {Member} node @param {ClusterHealth} health */
function nodeCard(node, { overview: { listeners = [] }, history, ring }) {
  if (!node.running)
    return card(node.name, empty("Node not running or unreachable."), state("down"));
  const links = node.cluster_links.map(({ name }) => name).sort();
  const load = history.loads[node.name];
  const used = load?.processors_used;
  const body = facts({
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
    Clients: pluralize(node.connections, "connection"),
    Ports: h(
      "span",
      "row",
      listeners
        .filter((at) => at.node === node.name)
        .map((at) => badge(`${at.protocol} ${at.port}`)),
    ),
    Links:
      links.length > 0 &&
      h(
        "span",
        "row",
        links.map((name) => badge(`${name} · ${number(load?.round_trips_ms[name])} ms`)),
      ),
    Uptime: duration(node.uptime),
  });
  return card(node.name, body, state(condition(node, ring)));
}

/** @param {Member} node Must be running. @param {Ring | undefined} ring */
function condition(node, ring) {
  if (node.mem_alarm || node.disk_free_alarm) return "alarm";
  if (!node.serves_clients) return "not serving";
  if (node.being_drained) return hostsShards(ring, node.name) ? "draining" : "drained";
  return "running";
}

/** @param {string} text @param {number} value @param {number} max */
function gauge(text, value, max) {
  return h(
    "label",
    "gauge",
    text,
    h("progress", { value, max, class: value > 0.85 * max && "warn" }),
  );
}

/** @param {History} history */
function busiest(history) {
  return table(history.busiest, "No queue had messages or traffic in the last sample.", [
    { title: "Queue", cell: (q) => link("queues", q.vhost, q.name) },
    vhostColumn(),
    { title: "Ready", count: (q) => q.ready },
    { title: "Unacked", count: (q) => q.unacked, wide: true },
    { title: "Consumers", count: (q) => q.consumers, wide: true },
    { title: "Incoming/s", count: (q) => q.publish },
    { title: "Deliver/s", count: (q) => q.deliver },
  ]);
}
