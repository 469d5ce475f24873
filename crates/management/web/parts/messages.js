// Browses the messages at the head of a queue without consuming them or marking them redelivered.

/** @import { Fields, Message } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
import { parseExactly, path, search, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, duration, exchangeName, number, pluralize } from "../lib/format.js";
import { indentJson } from "../lib/json-text.js";
import { actionButton } from "./dialog.js";
import { badge, button, card, code, empty, fieldTable } from "./widgets.js";

const [DEFAULT_COUNT, LARGE_COUNT] = [10, 100];
/** Browsers take seconds to lay out megabytes of text. */
const PAYLOAD_CHARS_MAX = 20_000;
/** Longer payloads are not checked for JSON. */
const JSON_CHARS_MAX = 200_000;
/** The year 10000. A larger timestamp cannot be in seconds, although AMQP specifies seconds. */
const SECONDS_MAX = 253_402_300_800;

/** @typedef {Message & {indented: string | undefined}} FormattedMessage */

export class Messages {
  /** @type {{messages: FormattedMessage[], count: number, at: Date} | undefined} */
  #result;
  /** Incremented for each fetch, so that responses to older requests are discarded. */
  #requestId = 0;
  #showsRaw = false;

  /** @param {{names: string[], draw(): void}} view @param {"messages" | "parked"} route */
  constructor(view, route) {
    this.view = view;
    this.route = route;
  }

  /** @param {string} title @param {Content} actions */
  card(title, actions) {
    return card(
      title,
      this.#body(),
      actionButton("Get messages", () => this.#fetchMessages(DEFAULT_COUNT)),
      actions,
    );
  }

  /** Fetches the messages again after a change that may have removed them. */
  async reload() {
    if (!this.#result) return;
    await this.#fetchMessages(this.#result.count).catch((error) => {
      console.warn(error);
      this.clear();
      this.view.draw();
    });
  }

  clear() {
    this.#result = undefined;
    this.#requestId++;
  }

  #body() {
    if (!this.#result) return empty("Getting messages here does not consume or requeue them.");
    const { messages, at } = this.#result;
    const more =
      messages.length === DEFAULT_COUNT &&
      actionButton(`Get ${LARGE_COUNT}`, () => this.#fetchMessages(LARGE_COUNT));
    const when = `${pluralize(messages.length, "message")} from the head, as of ${at.toLocaleTimeString()}`;
    const toggleFormat = () => {
      this.#showsRaw = !this.#showsRaw;
      this.view.draw();
    };
    const format =
      messages.some(({ indented }) => indented) &&
      button(this.#showsRaw ? "Format JSON" : "Show raw", toggleFormat);
    return [
      ...messages.map((item, index) => message(item, index, this.#showsRaw)),
      h("footer", "row muted", when, more, format),
    ];
  }

  /** @param {number} count */
  async #fetchMessages(count) {
    const [vhost, name] = this.view.names;
    const requestId = ++this.#requestId;
    const response = await send(
      "GET",
      path`queues/${vhost}/${name}/${this.route}` + search({ count }),
    );
    const messages = parseExactly(await response.text()).map(withIndentedJson);
    if (requestId !== this.#requestId) return undefined;
    this.#result = { messages, count, at: new Date() };
    this.view.draw();
    return undefined;
  }
}

/** @param {Message} item @returns {FormattedMessage} */
function withIndentedJson(item) {
  const isText = item.payload_encoding !== "base64" && item.payload.length <= JSON_CHARS_MAX;
  return { ...item, indented: isText ? indentJson(item.payload) : undefined };
}

/** @param {FormattedMessage} item @param {number} index @param {boolean} isRaw */
function message(item, index, isRaw) {
  const payload = (!isRaw && item.indented) || item.payload;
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
      h("strong", "", index + 1),
      exchangeName(item.exchange),
      code(item.routing_key),
      badge(bytes(item.payload_bytes)),
      item.age_ms > 0 && badge(`${duration(item.age_ms)} old`),
      item.payload_encoding === "base64" && badge("base64"),
      !!item.indented && badge("JSON"),
      payload.length > PAYLOAD_CHARS_MAX &&
        badge(`truncated to ${number(PAYLOAD_CHARS_MAX)} characters`, "warn"),
      item.redelivered && badge("redelivered", "warn"),
      item.reason && badge(item.reason, "bad"),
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
