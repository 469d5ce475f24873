// The rules that hold for a queue, with the source of each.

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
    "Rules",
    table(queue.rules ?? [], "No argument or policy sets any.", [
      {
        title: "Rule",
        cell: (setting) => [setting.key, " ", code(plain(setting.value)), humanReadable(setting)],
      },
      { title: "From", cell: source },
    ]),
  );
}

/** @param {QueueSetting} setting Nobody reads a day out of 86400000. */
function humanReadable({ key, value }) {
  if (typeof value !== "number" || value < 1000) return false;
  const isTime = /ttl$|expires$|timeout$|retry-m(in|ax)$/.test(key);
  const text = isTime ? duration(value) : key.endsWith("-bytes") && bytes(value);
  return text && h("small", "", text);
}

/**
 * Rules may name exchanges that nobody has declared.
 * @param {string} vhost @param {(string | undefined)[]} names
 */
export async function missingExchanges(vhost, names) {
  const candidates = [...new Set(names.map((name) => name ?? ""))].filter(isAddressable);
  const found = await Promise.all(
    candidates.map((name) => exists(path`exchanges/${vhost}/${name}`)),
  );
  return candidates.filter((_, index) => !found[index]);
}

/** @param {Queue} queue @param {"exchange" | "routing-key"} part */
export function deadLetterSetting({ rules }, part) {
  const setting = rules?.find(({ key }) => key === `dead-letter-${part}`);
  return setting && plain(setting.value);
}

/** @param {Queue} queue @param {string[]} missing Exchanges that do not exist. */
export function deadLetters(queue, missing) {
  const { vhost } = queue;
  const [exchange, key] = [
    deadLetterSetting(queue, "exchange"),
    deadLetterSetting(queue, "routing-key"),
  ];
  if (exchange === undefined) return "have no exchange";
  if (missing.includes(exchange))
    return h("span", "lacking", `reach no queue: their exchange “${exchange}” does not exist`);
  const href = address("topology") + search({ vhost, exchange: exchangeName(exchange), key });
  return h(
    "span",
    "",
    "go to ",
    exchangeLink(vhost, exchange),
    key === undefined ? " with their own key" : [" with key ", code(key)],
    " · ",
    h("a", { href }, "trace"),
  );
}
