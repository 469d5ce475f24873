// Browses a stream from any offset or time, and tails it. It holds one page of messages, so a tail
// skips messages that arrive faster than it can show them.

/** @import { StreamMessage, StreamPage } from "../api.js" */
/** @import { Query } from "../lib/api.js" */
import { get, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number, pluralize, reason } from "../lib/format.js";
import { input, valuesOf } from "../parts/fields.js";
import { OFFSET_FIELD } from "../parts/stream.js";
import { badge, button, card, empty } from "../parts/widgets.js";
import { MessageList, PAYLOAD_BYTES_MAX } from "./list.js";

const PAGE_SIZE = 10;
const TAIL_PERIOD_MS = 1000;
const NEWEST = { offset: -PAGE_SIZE };

export class StreamBrowser {
  /** @type {StreamPage | undefined} */
  #page;
  /** @type {"browsing" | "tailing" | "stopped"} A stopped tail keeps its order, newest first. */
  #mode = "browsing";
  /** Why the last request failed; empty if it succeeded. */
  #failure = "";
  #timer = 0;
  /** Incremented for each fetch, so that responses to older requests are discarded. */
  #requestId = 0;

  /** @param {{names: string[], draw(): void}} view */
  constructor(view) {
    this.view = view;
    this.list = new MessageList(view);
  }

  /** @param {number} firstOffset Earlier messages have been deleted. */
  card(firstOffset = 0) {
    const isTailing = this.#mode === "tailing";
    const toggleTail = () => {
      if (isTailing) this.stop();
      else this.#startTail();
      this.view.draw();
    };
    const seekForms = [
      seekForm("Offset", { ...OFFSET_FIELD, size: 12 }, (offset) => this.#browse({ offset })),
      seekForm("Time", { type: "datetime-local", step: 1 }, (time) =>
        this.#browse({ timestamp_ms: Math.max(0, Date.parse(time)) }),
      ),
    ];
    return card(
      "Messages",
      [
        h("div", "toolbar", seekForms),
        this.#failure && h("p", { class: "failure padded", role: "alert" }, this.#failure),
        this.#page
          ? this.#body(this.#page, firstOffset)
          : empty("Reading messages here does not affect consumers or stored offsets."),
      ],
      isTailing && (this.#failure ? badge("retrying", "warn") : badge("live", "good")),
      button("Oldest", () => this.#browse({ offset: "first" })),
      button("Newest", () => this.#browse(NEWEST)),
      button(isTailing ? "Stop" : "Tail", toggleTail),
    );
  }

  /** Ends the tail, and discards the response to any pending request. */
  stop() {
    if (this.#mode === "tailing") this.#mode = "stopped";
    clearTimeout(this.#timer);
    this.#requestId++;
  }

  /** @param {StreamPage} page @param {number} firstOffset */
  #body(page, firstOffset) {
    const { next_offset: next, resume_offset: resume } = page;
    const first = Math.max(firstOffset, page.first_offset);
    const messages = page.messages.filter(({ offset }) => offset >= first);
    const start = Math.min(next, messages[0]?.offset ?? resume);
    const [isReversed, canPage] = [this.#mode !== "browsing", this.#mode !== "tailing"];
    const range = `Offsets ${number(start)}–${number(messages.at(-1)?.offset)}${isReversed ? ", newest first" : ""}`;
    return this.list.render(
      isReversed ? messages.toReversed() : messages,
      caption,
      `${messages.length ? range : "No messages here"}. The stream has ${pluralize(Math.max(0, next - first), "message")}.`,
      canPage &&
        start > first &&
        button("Earlier", () => this.#browse({ offset: Math.max(first, start - PAGE_SIZE) })),
      canPage && resume < next && button("Later", () => this.#browse({ offset: resume })),
    );
  }

  /** @param {Query} position */
  #browse(position) {
    this.stop();
    this.#mode = "browsing";
    this.#show(this.#read(position));
  }

  #startTail() {
    [this.#mode, this.#page] = ["tailing", undefined];
    this.#poll();
  }

  async #poll() {
    const isCurrent = document.hidden || (await this.#show(this.#readNewest(this.#page)));
    if (isCurrent) this.#timer = setTimeout(() => this.#poll(), TAIL_PERIOD_MS);
  }

  /** Fetches only the messages that `shown` lacks. @param {StreamPage | undefined} shown */
  async #readNewest(shown) {
    // After a failure, the stream may have been declared again.
    if (!shown || this.#failure) return this.#read(NEWEST);
    const page = await this.#read({ offset: shown.resume_offset });
    const behind = page.next_offset - shown.resume_offset;
    if (behind < 0 || behind > PAGE_SIZE) return this.#read(NEWEST);
    return { ...page, messages: [...shown.messages, ...page.messages].slice(-PAGE_SIZE) };
  }

  /** @param {Query} position @returns {Promise<StreamPage>} */
  #read(position) {
    const [vhost, name] = this.view.names;
    const query = { ...position, count: PAGE_SIZE, truncate: PAYLOAD_BYTES_MAX };
    return get(path`streams/${vhost}/${name}/messages`, query);
  }

  /**
   * Shows a page or its error. Returns false if the request has been superseded.
   * @param {Promise<StreamPage>} request
   */
  async #show(request) {
    const requestId = ++this.#requestId;
    const [outcome] = await Promise.allSettled([request]);
    if (requestId !== this.#requestId) return false;
    if (outcome.status === "fulfilled") [this.#page, this.#failure] = [outcome.value, ""];
    else this.#failure = reason(outcome.reason);
    this.view.draw();
    return true;
  }
}

/** @param {string} label @param {object} attributes @param {(value: string) => void} seek */
function seekForm(label, attributes, seek) {
  const onsubmit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    seek(valuesOf(/** @type {HTMLFormElement} */ (event.target)).position);
  };
  return h(
    "form",
    { class: "row", onsubmit },
    input(label, "position", { required: true, ...attributes }),
    h("button", { "aria-label": `Go to ${label.toLowerCase()}` }, "Go"),
  );
}

/** @param {StreamMessage} item */
function caption({ offset, timestamp_ms }) {
  const time = h("span", "muted", new Date(timestamp_ms).toLocaleString());
  return { title: [h("strong", { title: "Offset" }, offset), time] };
}
