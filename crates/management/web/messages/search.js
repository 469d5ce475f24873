// Searches a queue's ready messages in short requests, so that it can show progress and stop.

/** @import { Message, SearchPage } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
/** @import { Selection } from "./bulk.js" */
import { path, post, search } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number, pluralize, reason } from "../lib/format.js";
import { input, valuesOf } from "../parts/fields.js";
import { button, empty } from "../parts/widgets.js";
import { Conditions, TEXT_FIELDS } from "./conditions.js";
import { MessageList, PAYLOAD_BYTES_MAX } from "./list.js";

const PAGE_SIZE = 10;
const WORK_MS = 500;

/**
 * @typedef {object} Scan
 * @property {Conditions} conditions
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
  /** Whether the form has changed since it was submitted. */
  #isEdited = false;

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

  /** Returns what the search selects, if it shows any matches. @returns {Selection | undefined} */
  selection() {
    if (!this.#scan?.messages.length) return undefined;
    const { conditions } = this.#scan;
    const note =
      "You have edited the form since this search. To use those values, press Find first.";
    return {
      isEmpty: conditions.isEmpty,
      toRequest: () => conditions.toRequest(),
      render: () => [conditions.render(), this.#isEdited && h("p", "failure", note)],
    };
  }

  /** Searches again after a change that may have removed the results. */
  reload() {
    if (this.#scan?.messages.length) this.#start(this.#scan.conditions);
  }

  clear() {
    this.#scan = undefined;
  }

  #form() {
    const onsubmit = (/** @type {SubmitEvent} */ event) => {
      event.preventDefault();
      this.#isEdited = false;
      this.#start(new Conditions(valuesOf(/** @type {HTMLFormElement} */ (event.target))));
    };
    const oninput = () => {
      this.#isEdited = true;
    };
    return h(
      "form",
      { class: "message-search", onsubmit, oninput },
      Object.entries(TEXT_FIELDS).map(([name, label]) =>
        input(label, name, { placeholder: name === "header" && "name = value" }),
      ),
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

  /** @param {Conditions} conditions */
  #start(conditions) {
    this.#run({ conditions, messages: [], skipped: 0, examined: 0, total: 0, more: true });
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
  async #fetch({ conditions, messages, from }) {
    const [vhost, name] = this.view.names;
    const count = PAGE_SIZE - messages.length;
    const query = search({ from, count, truncate: PAYLOAD_BYTES_MAX, work_ms: WORK_MS });
    const target = path`queues/${vhost}/${name}/messages/search` + query;
    return post(target, conditions.toRequest());
  }
}
