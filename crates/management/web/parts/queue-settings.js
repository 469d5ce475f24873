// The effective settings of a queue, and the argument or policy that sets each one.

/** @import { Queue, QueueSetting } from "../api.js" */
import { exists, isAddressable, path, search } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, duration, exchangeName, plain } from "../lib/format.js";
import { address } from "../lib/view.js";
import { table } from "./table.js";
import { card, code, exchangeLink } from "./widgets.js";

/** @param {Queue} queue */
export function settingsCard(queue) {
  const source = (/** @type {QueueSetting} */ { source }) => {
    if (source === "argument") return source;
    return h("a", { href: address("policies") }, `${source.replace("_", " ")} ${queue[source]}`);
  };
  return card(
    "Effective settings",
    table(queue.rules ?? [], "No arguments or policies apply.", [
      {
        title: "Setting",
        cell: (setting) => [setting.key, " ", code(plain(setting.value)), humanReadable(setting)],
      },
      { title: "Source", cell: source },
    ]),
  );
}

/**
 * Formats a large duration or size with a unit, for example 86400000 as "1 d".
 * @param {QueueSetting} setting
 */
function humanReadable({ key, value }) {
  if (typeof value !== "number" || value < 1000) return false;
  const isTime = /ttl$|expires$|timeout$|retry-m(in|ax)$/.test(key);
  const text = isTime ? duration(value) : key.endsWith("-bytes") && bytes(value);
  return text && h("small", "", text);
}

/**
 * Returns the exchanges in `names` that do not exist. Settings can refer to undeclared exchanges.
 * @param {string} vhost @param {(string | undefined)[]} names
 */
export async function missingExchanges(vhost, names) {
  const candidates = [...new Set(names.map((name) => name ?? ""))].filter(isAddressable);
  const found = await Promise.all(
    candidates.map((name) => exists(path`exchanges/${vhost}/${name}`)),
  );
  return candidates.filter((_, index) => !found[index]);
}

/** Returns the effective value as text. @param {Queue} queue @param {string} wanted */
function settingOf({ rules }, wanted) {
  const setting = rules?.find(({ key }) => key === wanted);
  return setting && plain(setting.value);
}

/** Describes the effective delivery rate, if the queue has one. @param {Queue} queue */
export function deliveryRate(queue) {
  const [rate, burst] = [settingOf(queue, "delivery-rate"), settingOf(queue, "delivery-burst")];
  if (rate === undefined) return false;
  return `${rate.includes("/") ? rate : `${rate}/s`}${burst ? `, in bursts of up to ${burst}` : ""}`;
}

/** @param {Queue} queue @param {"exchange" | "routing-key"} part */
export const deadLetterSetting = (queue, part) => settingOf(queue, `dead-letter-${part}`);

/** @param {Queue} queue @param {string[]} missing Exchanges that do not exist. */
export function deadLetters(queue, missing) {
  const { vhost } = queue;
  const [exchange, key] = [
    deadLetterSetting(queue, "exchange"),
    deadLetterSetting(queue, "routing-key"),
  ];
  if (exchange === undefined) return "no dead letter exchange";
  if (missing.includes(exchange))
    return h("span", "lacking", `unroutable: exchange “${exchange}” does not exist`);
  const href = address("topology") + search({ vhost, exchange: exchangeName(exchange), key });
  return h(
    "span",
    "",
    "sent to ",
    exchangeLink(vhost, exchange),
    key === undefined ? " with their original routing key" : [" with routing key ", code(key)],
    " · ",
    h("a", { href }, "trace"),
  );
}
