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

/** @param {Stats | undefined} stats Undefined if the node is down. @param {Timeline} history */
export function churnCards(stats, history) {
  const cards = Object.entries(CHARTS).map(([subject, series]) => {
    const metrics = series.map((one) => ({ ...one, now: stats && rate(stats, one.key) }));
    return card(`${subject} churn (per second)`, figuresAndChart(metrics, history));
  });
  return h("div", "columns narrow minor", cards);
}
