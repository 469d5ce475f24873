// Lists and cancels the delayed messages of a queue, with the earliest due first.

/** @import { DelayedMessage, Queue } from "../api.js" */
import { get, path, post, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number, pluralize } from "../lib/format.js";
import { messageCount } from "../parts/deletions.js";
import { actionButton, openDialog } from "../parts/dialog.js";
import { button, card, empty } from "../parts/widgets.js";
import { bulkOutcome, countOf, describeQueue } from "./bulk.js";
import { MessageList, PAYLOAD_BYTES_MAX } from "./list.js";

const PAGE_SIZE = 10;

/**
 * @typedef {object} DelayedPage
 * @property {DelayedMessage[]} messages
 * @property {string[]} cursors The id of the last message of each earlier page.
 * @property {boolean} hasMore
 * @property {Date} at
 */

export class DelayedMessages {
  /** @type {DelayedPage | undefined} */
  #page;
  /** Incremented for each fetch, so that responses to older requests are discarded. */
  #requestId = 0;

  /** @param {{names: string[], draw(): void}} view */
  constructor(view) {
    this.view = view;
    this.list = new MessageList(view);
  }

  /** @param {Queue} queue */
  card(queue) {
    const total = queue.messages_delayed ?? 0;
    return card(
      "Delayed messages",
      this.#page
        ? this.#body(this.#page, total)
        : empty(`${pluralize(total, "message")} not yet due.`),
      actionButton("List messages", () => this.#fetch([])),
      button("Cancel all", () => this.#cancelAll(queue), "danger"),
    );
  }

  /** Fetches the page again after a change that may have removed its messages. */
  async reload() {
    if (!this.#page) return;
    await this.#fetch(this.#page.cursors).catch((error) => {
      console.warn(error);
      this.clear();
      this.view.draw();
    });
  }

  clear() {
    this.#page = undefined;
    this.#requestId++;
  }

  /** @param {DelayedPage} page @param {number} total */
  #body({ messages, cursors, hasMore, at }, total) {
    const last = messages.at(-1);
    return this.list.render(
      messages,
      (item) => ({
        title: h("strong", "", `Due ${dueTime(item)}`),
        action: button("Cancel delivery", () => this.#cancel(item), "danger"),
      }),
      `${number(messages.length)} of ${pluralize(total, "message")}, as of ${at.toLocaleTimeString()}`,
      cursors.length > 0 && actionButton("Earlier", () => this.#fetch(cursors.slice(0, -1))),
      hasMore && last && actionButton("Later", () => this.#fetch([...cursors, last.id])),
    );
  }

  #target() {
    const [vhost, name] = this.view.names;
    return path`queues/${vhost}/${name}/delayed`;
  }

  /** @param {string[]} cursors @returns {Promise<undefined>} */
  async #fetch(cursors) {
    const requestId = ++this.#requestId;
    /** @type {(after: string | undefined, count: number) => Promise<DelayedMessage[]>} */
    const read = (after, count) =>
      get(this.#target(), { after, count, truncate: PAYLOAD_BYTES_MAX });
    const messages = await read(cursors.at(-1), PAGE_SIZE);
    const last = messages.at(-1);
    // A short page need not be the last one, because the node also limits its bytes.
    const hasMore = !!last && (await read(last.id, 1)).length > 0;
    if (requestId !== this.#requestId) return;
    if (!last && cursors.length) return this.#fetch(cursors.slice(0, -1));
    this.#page = { messages, cursors, hasMore, at: new Date() };
    this.view.draw();
  }

  /** @param {DelayedMessage} item */
  #cancel(item) {
    openDialog({
      title: `Cancel the message that is due ${dueTime(item)}?`,
      body: h("p", "", "It will be permanently deleted from this queue, and not dead-lettered."),
      verb: "Delete message",
      destroys: true,
      act: async () => {
        await send("DELETE", this.#target() + path`/${item.id}`);
        return "Cancelled 1 message.";
      },
    });
  }

  /** @param {Queue} queue */
  #cancelAll(queue) {
    openDialog({
      title: `Cancel all delayed messages of ${describeQueue(queue)}?`,
      verb: "Delete messages",
      destroys: true,
      async assess() {
        const messages = await countOf(queue, "delayed");
        const text = `This permanently deletes ${messageCount(messages, "delayed message")}, including those that wait for a retry. Other messages are not affected.`;
        return { content: h("p", "", text), losses: { messages } };
      },
      act: async () => bulkOutcome("Cancelled", await post(`${this.#target()}/purge`)),
    });
  }
}

/** @param {DelayedMessage} item */
const dueTime = (item) => new Date(item.due_ms).toLocaleString();
