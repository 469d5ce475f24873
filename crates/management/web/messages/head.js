// Browses the messages at the head of a queue without consuming them or marking them redelivered.

/** @import { Message } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
import { getExactly, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";
import { actionButton } from "../parts/dialog.js";
import { card, empty } from "../parts/widgets.js";
import { MessageList } from "./list.js";

const [DEFAULT_COUNT, LARGE_COUNT] = [10, 100];

export class Messages {
  /** @type {{messages: Message[], count: number, at: Date} | undefined} */
  #result;
  /** Incremented for each fetch, so that responses to older requests are discarded. */
  #requestId = 0;

  /** @param {{names: string[], draw(): void}} view @param {"messages" | "parked"} route */
  constructor(view, route) {
    this.view = view;
    this.route = route;
    this.list = new MessageList(view);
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
    return this.list.render(messages, (_, at) => ({ title: h("strong", "", at + 1) }), when, more);
  }

  /** @param {number} count */
  async #fetchMessages(count) {
    const [vhost, name] = this.view.names;
    const requestId = ++this.#requestId;
    const messages = await getExactly(path`queues/${vhost}/${name}/${this.route}`, { count });
    if (requestId !== this.#requestId) return undefined;
    this.#result = { messages, count, at: new Date() };
    this.view.draw();
    return undefined;
  }
}
