// Rates and lengths, now and over ten minutes: of the cluster, of a virtual host or of a queue.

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
    panel("Messages a second", [
      { key: "publish", label: "In", now: knownRate(totals, "publish") },
      { key: "deliver", label: "Out", now: knownRate(totals, "deliver_get") },
    ]),
    panel("Messages waiting", [
      { key: "ready", label: "Ready", now: totals.messages_ready },
      { key: "unacked", label: "Unacknowledged", now: totals.messages_unacknowledged },
    ]),
  );
}

/** @param {Totals} totals @param {string} name A queue that is down has no rate, not even zero. */
export function knownRate(totals, name) {
  return totals.messages === undefined ? undefined : rate(totals.message_stats, name);
}

/** @param {Metric} currentValue */
function currentValue({ key, label, now }) {
  return h("div", key, h("strong", "", number(now)), h("span", "state", label));
}
