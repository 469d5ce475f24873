// Renders messages with their properties, either raw or with JSON indented and AMQP 1.0 decoded.

/** @import { Fields, Message } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
import { h } from "../lib/dom.js";
import { bytes, duration, exchangeName, number, plain } from "../lib/format.js";
import { indentJson } from "../lib/json-text.js";
import { formatValue } from "../lib/values.js";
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
    const hasSections = messages.some((item) => item.amqp10);
    const formatLabel = hasSections ? "Decode" : "Format JSON";
    const format =
      (hasSections || messages.some(indentedPayload)) &&
      button(this.#showsRaw ? formatLabel : "Show raw", toggleFormat);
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
function decodedBody({ amqp10 }) {
  return amqp10?.body === undefined ? undefined : plain(amqp10.body);
}

/** @param {Message} item */
function indentedPayload(item) {
  if (!indentedPayloads.has(item)) {
    const text = decodedBody(item) ?? (item.payload_encoding === "base64" ? "" : item.payload);
    indentedPayloads.set(item, text && text.length <= JSON_CHARS_MAX ? indentJson(text) : "");
  }
  return indentedPayloads.get(item);
}

/** @param {Message} item @param {Caption} caption @param {boolean} isRaw */
function message(item, { title, action }, isRaw) {
  const indented = indentedPayload(item);
  const decoded = isRaw ? undefined : decodedBody(item);
  const payload = (!isRaw && indented) || (decoded ?? item.payload);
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
      !!item.amqp10 && badge("AMQP 1.0"),
      item.payload_encoding === "base64" && decoded === undefined && badge("base64"),
      !!indented && badge("JSON"),
      payload.length > PAYLOAD_CHARS_MAX &&
        badge(`truncated to ${number(PAYLOAD_CHARS_MAX)} characters`, "warn"),
      item.redelivered && badge("redelivered", "warn"),
      item.reason && badge(item.reason, "bad"),
      action,
    ),
    h("pre", "", payload.slice(0, PAYLOAD_CHARS_MAX)),
    fieldTable(item.amqp10?.properties && !isRaw ? amqp10Fields(item) : amqp091Fields(item)),
  );
}

/** @param {Message} item */
function amqp091Fields(item) {
  const { headers = {}, ...properties } = item.properties;
  const deaths = headers["x-death"];
  const dated = Array.isArray(deaths) && {
    "x-death": deaths.map((death) => withDate(death, "time")),
  };
  return { ...withDate(properties, "timestamp"), ...labelled("header", { ...headers, ...dated }) };
}

/** @param {Message} item */
function amqp10Fields({ properties, amqp10 = {} }) {
  const { delivery_mode, priority, expiration: ttl } = properties;
  const header = Object.entries({ durable: delivery_mode === 2, priority, ttl });
  return {
    ...Object.fromEntries(header.filter(([, value]) => value !== undefined)),
    ...amqp10.properties,
    ...labelled("property", amqp10.application_properties),
    ...labelled("annotation", amqp10.message_annotations),
    ...labelled("footer", amqp10.footer),
  };
}

/** @param {string} label @param {Fields} fields */
function labelled(label, fields = {}) {
  const entries = Object.entries(fields).map(([name, value]) => [
    `${label} ${name}`,
    typeof value === "string" ? formatValue(value) : value,
  ]);
  return Object.fromEntries(entries);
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
