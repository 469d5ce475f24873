// The most frequent routing keys of an exchange.

/** @import { ExchangeTraffic, KeyCount, Observation } from "../api.js" */
import { search } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { duration } from "../lib/format.js";
import { address } from "../lib/view.js";
import { table } from "./table.js";
import { card, code, empty } from "./widgets.js";

/** The number of routed keys that are shown, and of unroutable ones. */
const KEYS_MAX = 10;

/** @param {string} vhost @param {string} exchange @param {ExchangeTraffic} traffic */
export function keysCard(vhost, exchange, traffic) {
  const title = "Frequent routing keys";
  if (traffic.keys_refused) return card(title, empty(`Not shown: ${traffic.keys_refused}.`));
  /** @param {KeyCount[]} keys @param {boolean} isRouted */
  const first = (keys, isRouted) => keys.slice(0, KEYS_MAX).map((key) => ({ ...key, isRouted }));
  const rows = [...first(traffic.unroutable_keys, false), ...first(traffic.routed_keys, true)];
  const trace = (/** @type {string} */ key) =>
    address("topology") + search({ vhost, exchange, key });
  return card(
    title,
    table(rows, "No messages.", [
      {
        title: "Routing key",
        cell: (key) => h("a", { href: trace(key.routing_key) }, code(key.routing_key)),
      },
      { title: "Outcome", cell: (key) => outcome(key.isRouted) },
      { title: traffic.more_keys ? "Messages, about" : "Messages", count: (k) => k.messages },
      { title: "Last seen", cell: (key) => new Date(key.last_seen).toLocaleString(), wide: true },
    ]),
    h("span", "muted", observedPeriod(traffic.observation)),
  );
}

/** @param {boolean} isRouted */
export const outcome = (isRouted) =>
  h("span", `state ${isRouted ? "good" : "warn"}`, isRouted ? "routed" : "unroutable");

/** @param {Observation} observation */
export function observedPeriod({ seconds, nodes }) {
  const missing = nodes.filter((node) => node.seconds === null).map(({ name }) => name);
  return seconds === null
    ? `Incomplete: ${missing.join(", ")} cannot be observed`
    : `All nodes have counted for ${duration(seconds * 1000)}`;
}
