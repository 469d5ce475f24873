// The rules that hold for a queue, with the source of each.

/** @import { Queue, Rule } from "../api.js" */
import { exists, isAddressable, path, search } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, duration, exchangeName, plain } from "../lib/format.js";
import { address } from "../lib/view.js";
import { table } from "./table.js";
import { card, code, exchangeLink } from "./widgets.js";

/** @param {Queue} queue */
export function rulesCard(queue) {
  const source = (/** @type {Rule} */ { source }) => {
    if (source === "argument") return source;
    return h("a", { href: address("policies") }, `${source.replace("_", " ")} ${queue[source]}`);
  };
  return card(
    "Rules",
    table(queue.rules ?? [], "No argument or policy sets any.", [
      { title: "Rule", cell: (rule) => [rule.key, " ", code(plain(rule.value)), inWords(rule)] },
      { title: "From", cell: source },
    ]),
  );
}

/** @param {Rule} rule Nobody reads a day out of 86400000. */
function inWords({ key, value }) {
  if (typeof value !== "number" || value < 1000) return false;
  const isTime = /ttl$|expires$|timeout$|retry-m(in|ax)$/.test(key);
  const words = isTime ? duration(value) : key.endsWith("-bytes") && bytes(value);
  return words && h("small", "", words);
}

/**
 * Rules may name exchanges that nobody has declared.
 * @param {string} vhost @param {(string | undefined)[]} names
 */
export async function missingExchanges(vhost, names) {
  const asked = [...new Set(names.map((name) => name ?? ""))].filter(isAddressable);
  const found = await Promise.all(asked.map((name) => exists(path`exchanges/${vhost}/${name}`)));
  return asked.filter((_, place) => !found[place]);
}

/** @param {Queue} queue @param {"exchange" | "routing-key"} part */
export function deadLetterRule({ rules }, part) {
  const rule = rules?.find(({ key }) => key === `dead-letter-${part}`);
  return rule && plain(rule.value);
}

/** @param {Queue} queue @param {string[]} missing Exchanges that do not exist. */
export function deadLetters(queue, missing) {
  const { vhost } = queue;
  const [exchange, key] = [deadLetterRule(queue, "exchange"), deadLetterRule(queue, "routing-key")];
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
