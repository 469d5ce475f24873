// The base of all views: loads, draws, and does so again while somebody looks.

/** @import { Content } from "./dom.js" */
import { ApiError } from "./api.js";
import { h, update } from "./dom.js";
import { reason } from "./format.js";

/** The pause in typing after which the node is asked. */
export const TYPING_MS = 150;

/** @param {string[]} names Addresses are RabbitMQ's: `#/queues/VHOST/NAME`. */
export const address = (...names) => `#/${names.map(encodeURIComponent).join("/")}`;

/** @template Data */
export class View extends HTMLElement {
  periodMs = 5000;
  /** Its heading while it has nothing to show. */
  caption = "";
  /** @type {Data | undefined} */
  #data;
  /** @type {unknown} Why the last load has failed. */
  #failure;
  #loadedAt = new Date();
  #timer = 0;
  /** An answer counts only if no newer question was asked. */
  #requestId = 0;

  /** @param {string[]} names @param {URLSearchParams} query */
  constructor(names, query) {
    super();
    this.names = names;
    this.query = query;
  }

  /** @returns {Promise<Data>} */
  load() {
    throw new Error("a view has its own load()");
  }

  /** @param {Data} _data @returns {Content} */
  render(_data) {
    throw new Error("a view has its own render()");
  }

  connectedCallback() {
    this.className = "view";
    this.draw();
    this.refresh();
  }

  disconnectedCallback() {
    this.#cancel();
  }

  #cancel() {
    clearTimeout(this.#timer);
    return ++this.#requestId;
  }

  async refresh() {
    const [requestId, startedAt] = [this.#cancel(), performance.now()];
    const [outcome] = await Promise.allSettled([this.load()]);
    if (requestId !== this.#requestId) return;
    if (outcome.status === "fulfilled") {
      [this.#data, this.#failure, this.#loadedAt] = [outcome.value, undefined, new Date()];
    } else {
      this.#failure = outcome.reason;
      if (statusOf(this.#failure) === 404) this.#data = undefined;
    }
    // A node that takes long is asked less often.
    const pause = Math.max(this.periodMs, Math.min(15_000, 3 * (performance.now() - startedAt)));
    this.#timer = setTimeout(() => document.hidden || this.refresh(), pause);
    this.draw();
  }

  draw() {
    const [data, failure] = [this.#data, this.#failure];
    if (statusOf(failure) === 404) return update(this, notFound(reason(failure)));
    if (data) {
      const age = `The view is from ${this.#loadedAt.toLocaleTimeString()}. Trying again.`;
      update(this, !!failure && errorNotice(failure, age), this.render(data));
    } else if (failure)
      update(this, h("h1", "", this.caption), errorNotice(failure, "Trying again."));
    else update(this, h("p", "loading", "Loading…"));
  }

  /**
   * Changes the view's state, which stands in its address so that it can be passed on.
   * @param {Record<string, string>} changes
   */
  setQuery(changes, delayMs = 0) {
    this.updateUrl(changes);
    this.#cancel();
    this.#timer = setTimeout(() => this.refresh(), delayMs);
  }

  /** @param {Record<string, string>} changes For the address only: nothing is loaded. */
  updateUrl(changes) {
    for (const [name, value] of Object.entries(changes)) {
      if (value) this.query.set(name, value);
      else this.query.delete(name);
    }
    const [hashPath] = location.hash.split("?");
    history.replaceState(null, "", this.query.size ? `${hashPath}?${this.query}` : hashPath);
  }
}

/** @param {unknown} failure */
const statusOf = (failure) => failure instanceof ApiError && failure.status;

const sectionName = () => location.hash.slice(2).split(/[/?]/)[0];

/** @param {unknown} failure @param {string} retryNote */
function errorNotice(failure, retryNote) {
  const alert = { class: "notice bad", role: "alert" };
  if (statusOf(failure) !== 503)
    return h("div", alert, h("strong", "", reason(failure)), h("p", "", retryNote));
  const overview = h("a", { href: address("") }, "overview");
  return h(
    "div",
    alert,
    h("strong", "", "The cluster cannot answer this now"),
    h(
      "p",
      "",
      sectionName() && ["The ", overview, " says what is wrong and what to do. "],
      retryNote,
    ),
    h("small", "", `The node says: ${reason(failure)}.`),
  );
}

/** @param {string} cause Objects come and go with their clients: that is no fault of the node. */
function notFound(cause) {
  return [
    h("h1", "", "Not there"),
    h("p", { role: "alert" }, `The node says: ${cause}.`),
    h("p", "", h("a", { class: "button", href: address(sectionName()) }, "Back to the list")),
  ];
}
