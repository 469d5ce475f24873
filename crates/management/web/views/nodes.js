// The node list and the node detail view.

import { churnCards } from "../cluster/churn.js";
import { drainOrResumeButton, rebalanceButton } from "../cluster/node-actions.js";
import { memoryCard, resourceCharts } from "../cluster/node-usage.js";
import { condition, gauge, hasStatistics, noStatistics, resources } from "../cluster/nodes.js";
import { movesTable, shardsCard } from "../cluster/shards.js";
/** @import { ChartHistory, Member, Overview, Ring } from "../api.js" */
import { get, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, duration, number, pluralize } from "../lib/format.js";
import { loadHistory } from "../lib/history.js";
import { effectivePlacements } from "../lib/shards.js";
import { View } from "../lib/view.js";
import { Findings } from "../parts/findings.js";
import { table } from "../parts/table.js";
import { CLIENT_RATES, traffic } from "../parts/traffic.js";
import { card, code, facts, heading, link, pairs, state } from "../parts/widgets.js";

/** @extends {View<[Member[], Ring]>} */
export class NodesView extends View {
  async load() {
    return Promise.all([get("nodes"), get("ring")]);
  }

  /** @param {[Member[], Ring]} data */
  render([nodes, ring]) {
    const shards = effectivePlacements(ring);
    const running = nodes.filter(({ running }) => running).length;
    /** @type {(describe: (node: Member) => string[]) => (node: Member) => (string | Element)[]} */
    const usage = (describe) => (node) => {
      const [value, limit] = hasStatistics(node) ? describe(node) : ["–"];
      return [value, h("small", "", limit)];
    };
    const body = table(nodes, "No nodes.", [
      { title: "Name", cell: (n) => link("nodes", n.name) },
      { title: "State", cell: (n) => state(condition(n, ring)) },
      {
        title: "File descriptors",
        cell: usage((n) => [number(n.fd_used), `${number(n.fd_total)} available`]),
        wide: true,
      },
      {
        title: "Memory",
        cell: usage((n) => [bytes(n.mem_used), `${bytes(n.mem_limit)} high watermark`]),
      },
      {
        title: "Disk space",
        cell: usage((n) => [bytes(n.disk_free), `${bytes(n.disk_free_limit)} low watermark`]),
      },
      { title: "Leaders", count: (n) => shards.filter((p) => p.leader === n.name).length },
      { title: "Uptime", cell: usage((n) => [duration(n.uptime)]), wide: true },
      { title: "", cell: drainOrResumeButton, end: true },
    ]);
    return [
      heading(
        "Nodes",
        `${running} of ${pluralize(nodes.length, "node")} running`,
        rebalanceButton(),
      ),
      card("Members", body),
      ring.moves.length > 0 && card("Moves in progress", movesTable(ring.moves)),
    ];
  }
}

/** @extends {View<[Member, Ring, ChartHistory, Overview]>} */
export class NodeView extends View {
  #findings = new Findings(this);

  async load() {
    const [name] = this.names;
    this.#findings.reload();
    return Promise.all([
      get(path`nodes/${name}`),
      get("ring", { queues: true }),
      loadHistory({ node: name }),
      get("overview"),
    ]);
  }

  /** @param {[Member, Ring, ChartHistory, Overview]} data */
  render([node, ring, history, { listeners = [] }]) {
    const moves = ring.moves.filter(({ from, to }) => from === node.name || to === node.name);
    const totals = {
      messages: hasStatistics(node) ? 0 : undefined,
      message_stats: node.message_stats,
      messages_ready: history.latest?.ready,
      messages_unacknowledged: history.latest?.unacked,
    };
    return [
      heading(node.name, ["Node", state(condition(node, ring))], drainOrResumeButton(node)),
      this.#findings.about({ node: node.name }),
      traffic(this, CLIENT_RATES, totals, history),
      hasStatistics(node)
        ? h(
            "div",
            "columns",
            card("Resources", resources(node, history.loads[node.name], listeners)),
            card("Details", details(node)),
          )
        : card("Resources", noStatistics(node)),
      resourceCharts(node, history),
      hasStatistics(node) && memoryCard(node),
      churnCards("node", hasStatistics(node) ? node : undefined, history),
      moves.length > 0 && card("Moves in progress", movesTable(moves)),
      shardsCard(this, ring, node.name),
    ];
  }
}

/** @param {Member} node Must have statistics. */
function details(node) {
  /** @type {(used: number, limit: number) => Element} */
  const share = (used, limit) => gauge(`${number(used)} of ${number(limit)}`, used, limit);
  const files = (/** @type {string[]} */ paths) => paths.length > 0 && paths.map(code);
  const discarded = node.messages_discarded ?? {};
  return facts({
    "File descriptors": share(node.fd_used, node.fd_total),
    "Socket descriptors": share(node.sockets_used, node.sockets_total),
    "Memory high watermark": `${bytes(node.mem_limit)}${node.mem_alarm ? " (alarm)" : ""}`,
    "Disk low watermark": `${bytes(node.disk_free_limit)}${node.disk_free_alarm ? " (alarm)" : ""}`,
    "Discarded messages": Object.keys(discarded).length > 0 && pairs(discarded),
    Version: node.applications[0].version,
    "OS pid": node.os_pid,
    "Config file": files(node.config_files),
    "Database directory": !!node.db_dir && code(node.db_dir),
    "Log files": files(node.log_files),
  });
}
