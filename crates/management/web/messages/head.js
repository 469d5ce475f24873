// Browses the messages at the head of a queue without consuming them or marking them redelivered.

/** @import { Message } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
/** @import { Selection } from "./bulk.js" */
import { get, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";
import { actionButton } from "../parts/dialog.js";
import { button, card, empty } from "../parts/widgets.js";
import { MessageList } from "./list.js";
import { MessageSearch } from "./search.js";

const [DEFAULT_COUNT, LARGE_COUNT] = [10, 100];

export class Messages {
  /** @type {{messages: Message[], count: number, at: Date} | undefined} */
  #result;
  /** Incremented for each fetch, so that responses to older requests are discarded. */
  #requestId = 0;
  #isSearching = false;

  /** @param {{names: string[], draw(): void}} view @param {"messages" | "parked"} route */
  constructor(view, route) {
    this.view = view;
    this.route = route;
    this.list = new MessageList(view);
    this.search = new MessageSearch(view);
  }

  /**
   * @param {string} title
   * @param {Content} actions The buttons that act on all messages. A search hides them.
   * @param {(item: Message) => Content} actionsFor Returns the buttons of one message.
   * @param {(selection: Selection) => Content} matchActions Returns those for the matches of a search.
   */
  card(title, actions, actionsFor = () => false, matchActions = () => false) {
    const selection = this.search.selection();
    const showHead = () => {
      this.#isSearching = false;
      this.search.clear();
      return this.#fetchMessages(DEFAULT_COUNT);
    };
    const showSearch = () => {
      this.clear();
      this.#isSearching = true;
      this.view.draw();
    };
    return card(
      title,
      this.#isSearching ? this.search.render(actionsFor) : this.#body(actionsFor),
      actionButton("Get messages", showHead),
      this.route === "messages" && !this.#isSearching && button("Search", showSearch),
      this.#isSearching ? !!selection && matchActions(selection) : actions,
    );
  }

  /** Fetches the messages again after a change that may have removed them. */
  async reload() {
    this.search.reload();
    if (!this.#result) return;
    await this.#fetchMessages(this.#result.count).catch((error) => {
      console.warn(error);
      this.clear();
      this.view.draw();
    });
  }

  clear() {
    this.search.clear();
    this.#result = undefined;
    this.#requestId++;
  }

  /** @param {(item: Message) => Content} actionsFor */
  #body(actionsFor) {
    if (!this.#result) return empty("Getting messages here does not consume or requeue them.");
    const { messages, at } = this.#result;
    const more =
      messages.length === DEFAULT_COUNT &&
      actionButton(`Get ${LARGE_COUNT}`, () => this.#fetchMessages(LARGE_COUNT));
    const when = `${pluralize(messages.length, "message")} from the head, as of ${at.toLocaleTimeString()}`;
    return this.list.render(
      messages,
      (item, at) => ({ title: h("strong", "", at + 1), action: actionsFor(item) }),
      when,
      more,
    );
  }

  /** @param {number} count */
  async #fetchMessages(count) {
    const [vhost, name] = this.view.names;
    const requestId = ++this.#requestId;
    const messages = await get(path`queues/${vhost}/${name}/${this.route}`, { count });
    if (requestId !== this.#requestId) return undefined;
    this.#result = { messages, count, at: new Date() };
    this.view.draw();
    return undefined;
  }
}
