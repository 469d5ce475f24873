// Form fields and their parsers.

/** @import { Fields } from "../api.js" */
/** @import { Attributes } from "../lib/dom.js" */
import { h, withValue } from "../lib/dom.js";
import { scope, vhosts } from "../lib/session.js";
import { withoutUnit } from "../lib/units.js";
import { parseVerbatim, readValue } from "../lib/values.js";
import { button } from "./widgets.js";

/** @param {string} label @param {Element} control */
export function field(label, control) {
  control.setAttribute("aria-label", label);
  return h("label", "field", h("span", "", label), control);
}

/** @param {string} label @param {string} name @param {Attributes} [more] */
export function input(label, name, more) {
  const literal = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
  return field(label, h("input", { name, ...literal, ...more }));
}

/**
 * @param {string} label @param {string} name
 * @param {(string | string[])[]} options Values, or `[value, label]` pairs.
 * @param {string | null} [chosen] @param {Attributes} [more]
 */
export function select(label, name, options, chosen, more) {
  const all = options.map((option) => {
    const [value, text = value] = [option].flat();
    return h("option", { value, selected: value === chosen }, text);
  });
  return field(label, h("select", { name, ...more }, all));
}

export const vhostField = (among = vhosts()) => select("Virtual host", "vhost", among, scope.get());

/**
 * Returns a dialog's field for a name or key. It remarks on values that are valid, but rarely meant.
 * @param {string} label @param {string} name @param {Attributes} [more]
 * @param {(value: string) => string | false} [remarkOn] Returns a further remark.
 */
export function nameInput(label, name, more, remarkOn) {
  const remark = h("small", { class: "lacking", "aria-live": "polite", hidden: true });
  const oninput = withValue((value) => {
    const spaces = value !== value.trim() && "The spaces at its start or end are part of it.";
    remark.textContent = [spaces, remarkOn?.(value)].filter(Boolean).join(" ");
    remark.hidden = !remark.textContent;
  });
  const element = input(label, name, { ...more, oninput });
  element.append(remark);
  return element;
}

/**
 * @param {string} [fixed] Name of an existing object; makes the field read-only.
 * @param {(value: string) => string | false} [remarkOn]
 */
export function nameField(fixed, remarkOn) {
  return nameInput("Name", "name", { required: true, value: fixed, readonly: !!fixed }, remarkOn);
}

/** @param {string} label @param {string} name */
export function checkbox(label, name, checked = false) {
  return h("label", "check", h("input", { type: "checkbox", name, checked }), label);
}

/**
 * Returns a text area for an AMQP field table, one `name = value` per line. See `readPairs`.
 * @param {string} label @param {string} name @param {string[]} suggested @param {Fields} provided
 */
export function pairsField(label, name, suggested = [], provided = {}) {
  const lines = Object.entries(provided).map(([key, value]) => `${key} = ${JSON.stringify(value)}`);
  const placeholder = "name = value, one per line";
  const rows = Math.max(2, Math.min(6, lines.length));
  const area = h("textarea", { name, rows, spellcheck: "false", placeholder }, lines.join("\n"));
  const add = (/** @type {string} */ key) => {
    area.value = `${area.value.trimEnd()}\n${key} = `.trimStart();
    area.focus();
  };
  const chips = suggested.map((key) => button(key, () => add(key), "chip"));
  return h("div", "field", field(label, area), chips.length > 0 && h("div", "row", chips));
}

/** @param {string} text @returns {[string, string][]} */
export function splitPairs(text) {
  const seen = new Set();
  return text
    .split("\n")
    .filter((line) => line.trim())
    .map((line) => {
      const at = line.indexOf("=");
      if (at < 1) throw new Error(`“${line}” is invalid: expected name = value.`);
      const name = line.slice(0, at).trim();
      if (seen.has(name)) throw new Error(`“${name}” is specified twice.`);
      seen.add(name);
      return [name, line.slice(at + 1).trim()];
    });
}

/**
 * Parses `name = value` lines. A value that is not valid JSON is treated as a string.
 * @param {string} text
 * @param {(name: string) => string | undefined} [keyOf] Returns the setting that a name stands for,
 * if its value may have a unit.
 * @param {(json: string) => unknown} [parse] By default, a whole number such as `1e3` is an integer.
 * @returns {Fields}
 */
export function readPairs(text, keyOf, parse) {
  const pairs = splitPairs(text).map(([name, value]) => [
    name,
    withoutUnit(keyOf?.(name) ?? "", value) ?? readValue(value, parse),
  ]);
  return Object.fromEntries(pairs);
}

/** Parses the arguments of a queue or an exchange. @param {string} text */
export const readArguments = (text) => readPairs(text, (name) => /^x-(.+)/.exec(name)?.[1]);

/** Parses the definition of a policy. @param {string} text */
export const readDefinition = (text) => readPairs(text, (name) => name.replace(/^x-/, ""));

/**
 * Parses headers to publish, trace, search for or bind. Only those that the broker reads may have a
 * unit.
 * @param {string} text
 */
export const readHeaders = (text) =>
  readPairs(text, (name) => /^x-(cache-ttl|delay|delivery-delay)$/.exec(name)?.[1], parseVerbatim);

/** @param {HTMLFormElement} form */
export function valuesOf(form) {
  return Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, String(value)]));
}

/**
 * Returns the keys that differ, with `undefined` for those that were removed.
 * @param {Fields} before @param {Fields} after
 */
export function changes(before, after) {
  const keys = Object.keys({ ...before, ...after });
  const changed = keys.filter((key) => JSON.stringify(before[key]) !== JSON.stringify(after[key]));
  return Object.fromEntries(changed.map((key) => [key, after[key]]));
}
