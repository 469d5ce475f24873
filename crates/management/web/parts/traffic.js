// Message rates and queue lengths of the cluster, a node, a virtual host or a queue: current values
// and charts.

/** @import { Coverage, Timeline, Totals } from "../api.js" */
/** @import { Series } from "./chart.js" */
import { h, withValue } from "../lib/dom.js";
import { bytes, number, pluralize, rate } from "../lib/format.js";
import { chartSpan, SPANS } from "../lib/history.js";
import { chart } from "./chart.js";
import { badge, card } from "./widgets.js";

/** @typedef {Series & {now: number | undefined}} Metric */

/** The rates that queues measure. @type {Series[]} */
export const QUEUE_RATES = [
  { key: "publish", label: "Publish", tone: "accent" },
  { key: "deliver", label: "Deliver / get", tone: "blue", counter: "deliver_get" },
  { key: "ack", label: "Consumer ack", tone: "violet" },
  { key: "redeliver", label: "Redelivered", tone: "amber" },
];
/** The rates that are measured at clients. @type {Series[]} */
export const CLIENT_RATES = [
  ...QUEUE_RATES,
  { key: "confirm", label: "Publisher confirm", tone: "olive" },
  { key: "return_unroutable", label: "Unroutable (return)", tone: "brown" },
  { key: "drop_unroutable", label: "Unroutable (drop)", tone: "red" },
];

/**
 * @param {{refresh(): unknown}} view @param {Series[]} series @param {Totals} totals
 * @param {Timeline} history @param {Coverage} [coverage] What the totals lack.
 */
export function traffic(view, series, totals, history, coverage) {
  const partial = () => !!coverage?.partial && badge("partial", "warn");
  const rates = series.map((one) => ({ ...one, now: knownRate(totals, one.counter ?? one.key) }));
  const lengths = [
    { key: "ready", label: "Ready", tone: "amber", now: totals.messages_ready },
    { key: "unacked", label: "Unacked", tone: "violet", now: totals.messages_unacknowledged },
  ];
  const unavailable =
    !!coverage?.unavailable.shards &&
    figure("unavailable bad", "Unavailable", number(coverage.unavailable.messages));
  return h(
    "div",
    "columns",
    card(
      "Message rates (per second)",
      figuresAndChart(rates, history),
      partial(),
      spanSelector(view),
    ),
    card(
      "Queued messages",
      [
        h(
          "div",
          "figures",
          lengths.map((metric) => currentValue(metric)),
          unavailable,
        ),
        chart({ history, series: lengths }),
        !!coverage?.partial && h("footer", "muted", omissions(coverage)),
      ],
      partial(),
    ),
  );
}

/**
 * Returns the current values, which also serve as the legend, and their chart.
 * @param {Metric[]} metrics @param {Timeline} history @param {boolean} [isBytes]
 */
export function figuresAndChart(metrics, history, isBytes) {
  const figures = metrics.map((metric) => currentValue(metric, isBytes ? bytes : number));
  return [h("div", "figures", figures), chart({ history, series: metrics, isBytes })];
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
const currentValue = ({ key, tone, label, now }, format = number) =>
  figure(`${key} ${tone}`, label, format(now));

/** @param {string} kind @param {string} label @param {string} value */
function figure(kind, label, value) {
  return h("div", kind, h("strong", "", value), h("span", "state", label));
}
