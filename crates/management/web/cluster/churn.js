// The rates at which connections, channels and queues are created and removed.

/** @import { Stats, Timeline } from "../api.js" */
import { h } from "../lib/dom.js";
import { rate } from "../lib/format.js";
import { figuresAndChart } from "../parts/traffic.js";
import { card } from "../parts/widgets.js";

const CHARTS = {
  Connection: [
    { key: "connection_created", label: "Created", tone: "accent" },
    { key: "connection_closed", label: "Closed", tone: "violet" },
  ],
  Channel: [
    { key: "channel_created", label: "Created", tone: "accent" },
    { key: "channel_closed", label: "Closed", tone: "violet" },
  ],
  Queue: [
    { key: "queue_declared", label: "Declared", tone: "amber" },
    { key: "queue_created", label: "Created", tone: "accent" },
    { key: "queue_deleted", label: "Deleted", tone: "violet" },
  ],
};

/** The metadata leader counts these for all nodes, so a single node's share means nothing. */
const CLUSTER_ONLY = ["queue_created", "queue_deleted"];

/**
 * @param {"cluster" | "node"} scope @param {Stats | undefined} stats Undefined if the node is down.
 * @param {Timeline} history
 */
export function churnCards(scope, stats, history) {
  const cards = Object.entries(CHARTS).map(([subject, series]) => {
    const shown = series.filter(({ key }) => scope === "cluster" || !CLUSTER_ONLY.includes(key));
    const metrics = shown.map((one) => ({ ...one, now: stats && rate(stats, one.key) }));
    return card(`${subject} churn (per second)`, figuresAndChart(metrics, history));
  });
  return h("div", "columns narrow minor", cards);
}
