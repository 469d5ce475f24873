// Message rates and queue lengths of the cluster, a virtual host or a queue: current values and
// ten-minute charts.

/** @import { Metrics, History, Totals } from "../api.js" */
import { h } from "../lib/dom.js";
import { number, rate } from "../lib/format.js";
import { chart } from "./chart.js";
import { card } from "./widgets.js";

/** @typedef {{key: keyof Metrics, label: string, now: number | undefined}} Metric */

/** @param {Totals} totals @param {History} history */
export function traffic(totals, { samples }) {
  /** @type {(title: string, series: Metric[]) => Element} */
  const panel = (title, series) =>
    card(title, [h("div", "figures", series.map(currentValue)), chart({ samples, series })]);
  return h(
    "div",
    "columns",
    panel("Message rates (per second)", [
      { key: "publish", label: "Publish", now: knownRate(totals, "publish") },
      { key: "deliver", label: "Deliver / get", now: knownRate(totals, "deliver_get") },
    ]),
    panel("Queued messages", [
      { key: "ready", label: "Ready", now: totals.messages_ready },
      { key: "unacked", label: "Unacked", now: totals.messages_unacknowledged },
    ]),
  );
}

/**
 * Returns a message rate, or `undefined` instead of zero if the queue is down.
 * @param {Totals} totals @param {string} name
 */
export function knownRate(totals, name) {
  return totals.messages === undefined ? undefined : rate(totals.message_stats, name);
}

/** @param {Metric} currentValue */
function currentValue({ key, label, now }) {
  return h("div", key, h("strong", "", number(now)), h("span", "state", label));
}
