// Renders messages with their properties, and JSON payloads either indented or raw.

/** @import { Fields, Message } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
import { h } from "../lib/dom.js";
import { bytes, duration, exchangeName, number } from "../lib/format.js";
import { indentJson } from "../lib/json-text.js";
import { badge, button, code, fieldTable } from "../parts/widgets.js";

/** Browsers take seconds to lay out megabytes of text. */
const PAYLOAD_CHARS_MAX = 20_000;
/** Longer payloads are not checked for JSON. */
const JSON_CHARS_MAX = 200_000;
/** Payloads are requested up to this size, which exceeds what is shown in any encoding. */
export const PAYLOAD_BYTES_MAX = JSON_CHARS_MAX;
/** The year 10000. A larger timestamp cannot be in seconds, although AMQP specifies seconds. */
const SECONDS_MAX = 253_402_300_800;

/** @typedef {{title: Content, action?: Content}} Caption */

/** @type {WeakMap<Message, string | undefined>} Views redraw the same messages every few seconds. */
const indentedPayloads = new WeakMap();

export class MessageList {
  #showsRaw = false;

  /** @param {{draw(): void}} view */
  constructor(view) {
    this.view = view;
  }

  /**
   * @template {Message} Item
   * @param {Item[]} messages @param {(item: Item, index: number) => Caption} caption
   * @param {Content[]} footer
   */
  render(messages, caption, ...footer) {
    const toggleFormat = () => {
      this.#showsRaw = !this.#showsRaw;
      this.view.draw();
    };
    const format =
      messages.some(indentedPayload) &&
      button(this.#showsRaw ? "Format JSON" : "Show raw", toggleFormat);
    return [
      h(
        "div",
        "",
        messages.map((item, index) => message(item, caption(item, index), this.#showsRaw)),
      ),
      h("footer", "row muted", ...footer, format),
    ];
  }
}

/** @param {Message} item */
function indentedPayload(item) {
  const isText = item.payload_encoding !== "base64" && item.payload.length <= JSON_CHARS_MAX;
  if (isText && !indentedPayloads.has(item)) indentedPayloads.set(item, indentJson(item.payload));
  return indentedPayloads.get(item);
}

/** @param {Message} item @param {Caption} caption @param {boolean} isRaw */
function message(item, { title, action }, isRaw) {
  const indented = indentedPayload(item);
  const payload = (!isRaw && indented) || item.payload;
  const { headers = {}, ...properties } = item.properties;
  const labelled = Object.entries(headers).map(([name, value]) => [
    `header ${name}`,
    name === "x-death" && Array.isArray(value)
      ? value.map((death) => withDate(death, "time"))
      : value,
  ]);
  return h(
    "article",
    "message",
    h(
      "div",
      "row",
      title,
      exchangeName(item.exchange),
      code(item.routing_key),
      badge(bytes(item.payload_bytes)),
      // A stream's messages show their time instead, because an age would go stale in a tail.
      !("offset" in item) && item.age_ms > 0 && badge(`${duration(item.age_ms)} old`),
      item.payload_encoding === "base64" && badge("base64"),
      !!indented && badge("JSON"),
      payload.length > PAYLOAD_CHARS_MAX &&
        badge(`truncated to ${number(PAYLOAD_CHARS_MAX)} characters`, "warn"),
      item.redelivered && badge("redelivered", "warn"),
      item.reason && badge(item.reason, "bad"),
      action,
    ),
    h("pre", "", payload.slice(0, PAYLOAD_CHARS_MAX)),
    fieldTable({ ...withDate(properties, "timestamp"), ...Object.fromEntries(labelled) }),
  );
}

/**
 * Formats a Unix timestamp field as a date, followed by the raw number that clients see.
 * @param {Fields} fields Set by the publisher, so it may be any value.
 * @param {string} name
 */
function withDate(fields, name) {
  const seconds = fields?.[name];
  if (typeof seconds !== "number" || seconds < 0 || seconds >= SECONDS_MAX) return fields;
  return { ...fields, [name]: `${new Date(seconds * 1000).toLocaleString()} (${seconds})` };
}
