// The rules that hold for a queue, with the source of each.

/** @import { Queue, Rule } from "../api.js" */
import { search } from "../lib/api.js";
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

/** @param {Queue} queue */
export function deadLetters({ vhost, rules }) {
  const [exchange, key] = ["exchange", "routing-key"].map((part) => {
    const rule = rules?.find(({ key }) => key === `dead-letter-${part}`);
    return rule && plain(rule.value);
  });
  if (exchange === undefined) return "have no exchange";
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
