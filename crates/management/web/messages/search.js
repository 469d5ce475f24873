// Searches a queue's ready messages in short requests, so that it can show progress and stop.

/** @import { Message, SearchPage } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
import { parseExactly, path, search, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number, pluralize, reason } from "../lib/format.js";
import { input, splitPairs, valuesOf } from "../parts/fields.js";
import { button, empty } from "../parts/widgets.js";
import { MessageList, PAYLOAD_BYTES_MAX } from "./list.js";

const PAGE_SIZE = 10;
const WORK_MS = 500;

/**
 * @typedef {object} Scan
 * @property {Record<string, string>} values The submitted form.
 * @property {Message[]} messages The current page.
 * @property {number} skipped The number of matches on earlier pages.
 * @property {number} examined
 * @property {number} total
 * @property {boolean} more
 * @property {string} [from]
 * @property {number} [unsearched]
 * @property {boolean} [isRunning]
 * @property {string} [failure]
 */

export class MessageSearch {
  /** @type {Scan | undefined} A scan ends when it is replaced here. */
  #scan;

  /** @param {{names: string[], draw(): void}} view */
  constructor(view) {
    this.view = view;
    this.list = new MessageList(view);
  }

  /** @param {(item: Message) => Content} actionsFor */
  render(actionsFor) {
    const scan = this.#scan;
    return [
      this.#form(),
      scan?.failure && h("p", { class: "failure padded", role: "alert" }, scan.failure),
      scan
        ? h("div", "", this.#results(scan, actionsFor))
        : empty("A message must match all filled fields. Searching does not consume it."),
    ];
  }

  /** Returns the conditions of the search, if it shows any matches. */
  matchedConditions() {
    return this.#scan?.messages.length ? conditions(this.#scan.values) : undefined;
  }

  /** Searches again after a change that may have removed the results. */
  reload() {
    if (this.#scan?.messages.length) this.#start(this.#scan.values);
  }

  clear() {
    this.#scan = undefined;
  }

  #form() {
    const onsubmit = (/** @type {SubmitEvent} */ event) => {
      event.preventDefault();
      this.#start(valuesOf(/** @type {HTMLFormElement} */ (event.target)));
    };
    return h(
      "form",
      { class: "message-search", onsubmit },
      input("Message id", "message_id"),
      input("Correlation id", "correlation_id"),
      input("Routing key", "routing_key"),
      input("Header", "header", { placeholder: "name = value" }),
      input("Body contains", "body_contains"),
      input("Older than (s)", "min_age", { type: "number", min: 0 }),
      input("Newer than (s)", "max_age", { type: "number", min: 0 }),
      h("button", "primary", "Find"),
    );
  }

  /** @param {Scan} scan @param {(item: Message) => Content} actionsFor */
  #results(scan, actionsFor) {
    const { messages, skipped, examined, total, more, isRunning } = scan;
    const found = skipped + messages.length;
    const others = scan.unsearched
      ? `. Not searched: ${pluralize(scan.unsearched, "unacked, delayed or parked message")}`
      : "";
    const status = `Examined ${number(examined)} of ${pluralize(Math.max(total, examined), "message")}, found ${number(found)}${others}`;
    const stop = () => {
      this.#scan = { ...scan, isRunning: false };
      this.view.draw();
    };
    const next =
      messages.length < PAGE_SIZE
        ? button("Continue", () => this.#run(scan))
        : button("Next matches", () => this.#run({ ...scan, messages: [], skipped: found }));
    return this.list.render(
      messages,
      (item, at) => ({ title: h("strong", "", skipped + at + 1), action: actionsFor(item) }),
      h("span", { role: "status" }, status),
      isRunning ? button("Stop", stop) : more && next,
    );
  }

  /** @param {Record<string, string>} values */
  #start(values) {
    this.#run({ values, messages: [], skipped: 0, examined: 0, total: 0, more: true });
  }

  /** @param {Scan} start */
  async #run(start) {
    /** @type {Scan} */
    const scan = { ...start, isRunning: true, failure: "" };
    this.#scan = scan;
    try {
      while (scan.more && scan.messages.length < PAGE_SIZE) {
        this.view.draw();
        const { messages, examined, total, more, from, unsearched } = await this.#fetch(scan);
        if (this.#scan !== scan) return;
        Object.assign(scan, { more, from, unsearched, messages: [...scan.messages, ...messages] });
        scan.examined += examined;
        scan.total ||= total;
      }
    } catch (error) {
      scan.failure = reason(error);
    }
    scan.isRunning = false;
    if (this.#scan === scan) this.view.draw();
  }

  /** @param {Scan} scan @returns {Promise<SearchPage>} */
  async #fetch({ values, messages, from }) {
    const [vhost, name] = this.view.names;
    const count = PAGE_SIZE - messages.length;
    const query = search({ from, count, truncate: PAYLOAD_BYTES_MAX, work_ms: WORK_MS });
    const target = path`queues/${vhost}/${name}/messages/search` + query;
    return parseExactly(await (await send("POST", target, conditions(values))).text());
  }
}

/** @param {Record<string, string>} values */
function conditions({ header, min_age, max_age, ...texts }) {
  const ms = (/** @type {string} */ seconds) => (seconds ? Number(seconds) * 1000 : undefined);
  return {
    ...Object.fromEntries(Object.entries(texts).filter(([, text]) => text)),
    headers: Object.fromEntries(splitPairs(header)),
    min_age_ms: ms(min_age),
    max_age_ms: ms(max_age),
  };
}
