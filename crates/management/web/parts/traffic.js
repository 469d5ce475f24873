// Message rates and queue lengths of the cluster, a node, a virtual host or a queue: current values
// and charts.

/** @import { Coverage, MetricKey, ChartHistory, Totals } from "../api.js" */
import { h, withValue } from "../lib/dom.js";
import { number, pluralize, rate } from "../lib/format.js";
import { chartSpan, SPANS } from "../lib/history.js";
import { chart } from "./chart.js";
import { badge, card } from "./widgets.js";

/** @typedef {{key: MetricKey, label: string, now: number | undefined}} Metric */

/**
 * @param {{refresh(): unknown}} view @param {Totals} totals @param {ChartHistory} history
 * @param {Coverage} [coverage] What the totals lack.
 */
export function traffic(view, totals, history, coverage) {
  const partial = () => !!coverage?.partial && badge("partial", "warn");
  /** @type {Metric[]} */
  const rates = [
    { key: "publish", label: "Publish", now: knownRate(totals, "publish") },
    { key: "deliver", label: "Deliver / get", now: knownRate(totals, "deliver_get") },
  ];
  /** @type {Metric[]} */
  const lengths = [
    { key: "ready", label: "Ready", now: totals.messages_ready },
    { key: "unacked", label: "Unacked", now: totals.messages_unacknowledged },
  ];
  const unavailable =
    !!coverage?.unavailable.shards &&
    figure("unavailable bad", "Unavailable", coverage.unavailable.messages);
  return h(
    "div",
    "columns",
    card(
      "Message rates (per second)",
      [h("div", "figures", rates.map(currentValue)), chart({ history, series: rates })],
      partial(),
      spanSelector(view),
    ),
    card(
      "Queued messages",
      [
        h("div", "figures", lengths.map(currentValue), unavailable),
        chart({ history, series: lengths }),
        !!coverage?.partial && h("footer", "muted", omissions(coverage)),
      ],
      partial(),
    ),
  );
}

/**
 * Returns a message rate, or `undefined` instead of zero if the queue is down.
 * @param {Totals} totals @param {string} name
 */
export function knownRate(totals, name) {
  return totals.messages === undefined ? undefined : rate(totals.message_stats, name);
}

/** @param {Coverage} coverage */
function omissions({ silent_nodes, unavailable: { shards, uncounted_shards } }) {
  const sentences = [
    silent_nodes.length > 0 && `No response from ${silent_nodes.join(", ")}.`,
    shards > 0 &&
      `Unavailable messages are stored in ${pluralize(shards, "shard")} without a leader, as counted by the reachable replicas.`,
    uncounted_shards > 0 && `No replica of ${pluralize(uncounted_shards, "shard")} is reachable.`,
  ];
  return sentences.filter(Boolean).join(" ");
}

/** @param {{refresh(): unknown}} view */
function spanSelector(view) {
  const onchange = withValue((seconds) => {
    chartSpan.set(seconds);
    view.refresh();
  });
  const options = SPANS.map((span) =>
    h("option", { value: span.seconds, selected: span === chartSpan.get() }, span.label),
  );
  return h("select", { "aria-label": "Chart range", onchange }, options);
}

/** @param {Metric} metric */
const currentValue = ({ key, label, now }) => figure(key, label, now);

/** @param {string} kind @param {string} label @param {number | undefined} value */
function figure(kind, label, value) {
  return h("div", kind, h("strong", "", number(value)), h("span", "state", label));
}
