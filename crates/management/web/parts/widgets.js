// Small UI elements shared by the views.

/** @import { QueueOrExchange, Fields, Named, AllowedNames } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
import { search } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { exchangeName, plain } from "../lib/format.js";
import { has, session } from "../lib/session.js";
import { formatValue } from "../lib/values.js";
import { address } from "../lib/view.js";

/** @param {string} title @param {Content} subtitle @param {Content[]} actions */
export function heading(title, subtitle, ...actions) {
  const titles = h("div", "", h("h1", "", title), h("div", "row muted", subtitle));
  return h("header", "heading", titles, h("div", "row", ...actions));
}

/** @param {string} title @param {Content} body @param {Content[]} actions */
export function card(title, body, ...actions) {
  const head = h("header", "", h("h2", "", title), h("div", "row", ...actions));
  return h("section", { class: "card", "aria-label": title }, head, body);
}

/** @param {string} label @param {() => unknown} act @param {string} [kind] */
export function button(label, act, kind) {
  return h("button", { type: "button", class: kind, onclick: () => act() }, label);
}

/** @param {string} tone @param {string} title @param {Content} [more] */
export function notice(tone, title, more) {
  return h("div", `notice ${tone}`, h("strong", "", title), h("p", "", more));
}

/**
 * Returns a notice that explains the missing buttons if the user has no permission on the object.
 * @param {Named} object @param {string} kind @param {AllowedNames} allowed
 */
export function noPermissionNotice({ vhost, name }, kind, allowed) {
  if (Object.values(allowed).some((names) => names.includes(name))) return undefined;
  const href = address("permissions") + search({ user: session.name });
  const remedy = has("administrator")
    ? ["Administrators also need permissions. Set ", h("a", { href }, "your permissions"), "."]
    : "Ask an administrator to extend them.";
  return notice("accent", `Your permissions in ${vhost} do not cover this ${kind}`, remedy);
}

/** @param {string} text */
export const badge = (text, tone = "") => h("span", `badge ${tone}`, text);

/** @param {string} text */
export const empty = (text) => h("p", "empty", text);

/** @param {string} text */
export const code = (text) => (text ? h("code", "", text) : h("span", "muted", "(empty)"));

/** @param {string[]} names URL segments; the last is the link text. */
export const link = (...names) => h("a", { href: address(...names) }, names.at(-1));

/** @param {string} vhost @param {string} name */
export const exchangeLink = (vhost, name) => link("exchanges", vhost, exchangeName(name));

/** @param {string} [name] */
export function state(name = "unknown") {
  const isHealthy = ["running", "leader", "follower", "up", "single active"].includes(name);
  const isBad = ["down", "alarm", "unavailable", "full"].includes(name);
  return h("span", `state ${isHealthy ? "good" : isBad ? "bad" : "warn"}`, name);
}

/**
 * Renders a definition list, omitting entries whose value is `false`.
 * @param {Record<string, Content>} all
 */
export function facts(all) {
  const entries = Object.entries(all).filter(([, value]) => value !== false);
  return h(
    "dl",
    "facts",
    entries.map(([name, value]) => [h("dt", "", name), h("dd", "", value)]),
  );
}

/** @param {Fields} all */
export function fieldTable(all) {
  return facts(Object.fromEntries(Object.entries(all).map(([k, v]) => [k, nested(v)])));
}

/**
 * Renders a field value. Tables and arrays of tables, such as `x-death`, are shown field by field.
 * @param {unknown} value
 */
function nested(value) {
  const items = [value].flat();
  const tables = items.filter((item) => item instanceof Object && !(item instanceof Number));
  if (!items.length || tables.length < items.length) return code(plain(value));
  return h(
    "div",
    "stack",
    tables.map((table) => pairs(/** @type {Fields} */ (table))),
  );
}

/** @param {Fields} all */
export function pairs(all) {
  return h(
    "span",
    "row",
    Object.entries(all).map(([k, v]) => code(`${k}: ${formatValue(v)}`)),
  );
}

/** RabbitMQ's abbreviations for arguments. */
const ARGUMENT_LABELS = {
  "x-message-ttl": "TTL",
  "x-expires": "Exp",
  "x-max-length": "Lim",
  "x-max-length-bytes": "Lim B",
  "x-overflow": "Ovfl",
  "x-dead-letter-exchange": "DLX",
  "x-dead-letter-routing-key": "DLK",
  "x-delivery-rate": "Rate",
  "x-max-priority": "Pri",
  "x-single-active-consumer": "SAC",
  "alternate-exchange": "AE",
};

/**
 * Shows flags and arguments with RabbitMQ's abbreviations, which a tooltip spells out.
 * @param {QueueOrExchange} of
 */
export function features(of) {
  /** @type {(label: string, title: string) => Element} */
  const feature = (label, title) => h("abbr", { class: "badge", title }, label);
  const set = Object.entries(ARGUMENT_LABELS).filter(([name]) => name in of.arguments);
  return h(
    "span",
    "row",
    of.durable && feature("D", "durable: true"),
    of.auto_delete && feature("AD", "auto-delete: true"),
    of.exclusive && feature("Excl", "exclusive: true"),
    of.internal && feature("I", "internal: true"),
    set.map(([name, label]) => feature(label, `${name}: ${plain(of.arguments[name])}`)),
    of.policy && badge(of.policy, "accent"),
  );
}
