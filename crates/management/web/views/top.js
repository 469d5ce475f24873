// The busiest virtual hosts, users, clients, queues or shards, as in `warrenctl top`. The node ranks
// the rows, because it sends only the first of them.

/** @import { Top, TopRow } from "../api.js" */
/** @import { Column } from "../parts/table.js" */
import { get, search } from "../lib/api.js";
import { h, withValue } from "../lib/dom.js";
import { bytes, number, pluralize } from "../lib/format.js";
import { vhosts } from "../lib/session.js";
import { address, View } from "../lib/view.js";
import { select } from "../parts/fields.js";
import { table } from "../parts/table.js";
import { button, code, heading, link, notice } from "../parts/widgets.js";

/** @type {Record<string, string>} The label of each view. */
const VIEWS = {
  vhost: "Virtual host",
  user: "User",
  client: "Client",
  queue: "Queue",
  shard: "Shard",
};
const COUNTS = ["20", "50", "200"];

/** @param {number | undefined} rate */
const byteRate = (rate) => (rate === undefined ? "–" : `${bytes(rate)}/s`);

/** @type {Column<TopRow>[]} */
const MESSAGE_RATES = [
  { title: "Publish", rate: (row) => row.publish_rate, sort: "publish_rate" },
  { title: "Deliver / get", rate: (row) => row.deliver_rate, sort: "deliver_rate" },
];
/** @type {Column<TopRow>[]} */
const OF_CONNECTIONS = [
  { title: "Connections", count: (row) => row.connections, sort: "connections" },
  ...MESSAGE_RATES,
  { title: "Bytes in", cell: (r) => byteRate(r.bytes_in_rate), sort: "bytes_in_rate", end: true },
  {
    title: "Bytes out",
    cell: (r) => byteRate(r.bytes_out_rate),
    sort: "bytes_out_rate",
    end: true,
  },
];
/** @type {Column<TopRow>[]} */
const OF_QUEUES = [
  ...MESSAGE_RATES,
  { title: "Messages", count: (row) => row.messages, sort: "messages" },
  { title: "Consumers", count: (row) => row.consumers },
];
/** @type {Column<TopRow>} */
const SHARD = { title: "Shard", cell: (row) => row.shard ?? "in memory" };
/** @type {Column<TopRow>} */
const LEADER = { title: "Leader", cell: ({ leader }) => (leader ? link("nodes", leader) : "–") };

/** @extends {View<Top>} */
export class TopView extends View {
  /** Returns the parameters in the URL, with defaults for those that the node would refuse. */
  #choice() {
    const { by, sort, count } = Object.fromEntries(this.query);
    const view = Object.hasOwn(VIEWS, by) ? by : "vhost";
    return {
      by: view,
      sort: columnsOf(view).find((column) => column.sort === sort)?.sort,
      count: COUNTS.includes(count) ? count : COUNTS[0],
    };
  }

  /** @returns {Promise<Top>} */
  load() {
    return get("top", this.#choice());
  }

  /** @param {Top} top */
  render(top) {
    const { sort = "", count } = this.#choice();
    const columns = columnsOf(top.by);
    const none = top.by === "queue" ? "No queue has messages or traffic." : "No load to show.";
    const onchange = withValue((count) => this.setQuery({ count }));
    return [
      heading("Top", ["The whole cluster, over the last 5 to 15 s, as in", code("warrenctl top")]),
      gaps(top),
      h(
        "section",
        "card",
        h(
          "header",
          "",
          h(
            "div",
            "toolbar",
            this.#switches(top.by),
            select("Rows", "count", COUNTS, count, { onchange }),
          ),
        ),
        table(top.rows, none, columns, {
          by: sort,
          reverse: true,
          // The order is always descending, so a second click restores the default one.
          change: (by) => this.setQuery({ sort: by === sort ? "" : by }),
        }),
        h("footer", "muted", totals(top.total)),
      ),
    ];
  }

  /** @param {string} shown */
  #switches(shown) {
    const buttons = Object.entries(VIEWS).map(([by, label]) => {
      const element = button(label, () => this.setQuery({ by }), by === shown ? "primary" : "");
      element.ariaPressed = String(by === shown);
      return element;
    });
    return h("div", { class: "row", role: "group", "aria-label": "Group by" }, buttons);
  }
}

/** @param {string} by @returns {Column<TopRow>[]} */
function columnsOf(by) {
  if (by === "shard") return [SHARD, LEADER, ...OF_QUEUES];
  if (by !== "queue")
    return [{ title: VIEWS[by], cell: (row) => connectionsLink(by, row) }, ...OF_CONNECTIONS];
  /** @type {Column<TopRow>} */
  const vhost = { title: "Virtual host", cell: (row) => row.vhost };
  return [{ title: "Queue", cell: queueLink }, vhost, ...OF_QUEUES, SHARD, LEADER];
}

/** @param {string} by @param {TopRow} row */
function connectionsLink(by, { name = "" }) {
  if (by === "vhost" && !vhosts().includes(name)) return h("span", "name", name);
  const href = address("connections") + search(by === "vhost" ? { scope: name } : { name });
  return h("a", { href }, name);
}

/** The monitoring tag does not open the queues of other virtual hosts. @param {TopRow} row */
const queueLink = ({ vhost = "", name = "" }) =>
  vhosts().includes(vhost) ? link("queues", vhost, name) : h("span", "name", name);

/** @param {Top} top */
function gaps({ silent_nodes: nodes, unavailable_shards: shards }) {
  const causes = [
    nodes.length > 0 && `${nodes.join(", ")} did not answer.`,
    shards.length > 0 && `No leader answered for shard ${shards.join(", ")}.`,
  ].filter(Boolean);
  return causes.length > 0 && notice("warn", "The figures are incomplete", causes.join(" "));
}

/** @param {TopRow} total Includes the rows that are not listed. */
function totals({ connections, messages, publish_rate, deliver_rate, ...total }) {
  const parts = [
    connections !== undefined && pluralize(connections, "connection"),
    messages !== undefined && pluralize(messages, "message"),
    `${number(publish_rate)}/s published`,
    `${number(deliver_rate)}/s delivered`,
    total.bytes_in_rate !== undefined &&
      `${byteRate(total.bytes_in_rate)} in, ${byteRate(total.bytes_out_rate)} out`,
  ];
  return `Total: ${parts.filter(Boolean).join(", ")}`;
}
