// Base class of all views. A view loads its data, renders it, and polls while the tab is visible.

/** @import { Content } from "./dom.js" */
import { ApiError } from "./api.js";
import { h, update } from "./dom.js";
import { reason } from "./format.js";
import { REFRESH_INTERVALS, refreshInterval } from "./preferences.js";

/** Debounce delay between the last keystroke and the request. */
export const TYPING_MS = 150;

/**
 * Builds a URL fragment in RabbitMQ's format: `#/queues/VHOST/NAME`.
 * @param {string[]} names
 */
export const address = (...names) => `#/${names.map(encodeURIComponent).join("/")}`;

/** @template Data */
export class View extends HTMLElement {
  /** The time between two loads, unless the user has chosen a longer one. */
  periodMs = 5000;
  /** Heading shown when loading fails and there is no data to render. */
  caption = "";
  /** @type {Data | undefined} */
  #data;
  /** @type {unknown} Error from the last load. */
  #failure;
  #loadedAt = new Date();
  #timer = 0;
  /** Incremented for each load, so that responses to older requests are discarded. */
  #requestId = 0;

  /** @param {string[]} names @param {URLSearchParams} query */
  constructor(names, query) {
    super();
    this.names = names;
    this.query = query;
  }

  /** @returns {Promise<Data>} */
  load() {
    throw new Error("subclasses must implement load()");
  }

  /** @param {Data} _data @returns {Content} */
  render(_data) {
    throw new Error("subclasses must implement render()");
  }

  /** @returns {Content} What the view shows below the notice that its object does not exist. */
  renderMissing() {
    return false;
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
    // Poll a slow node less often.
    const pause = Math.max(
      this.intervalMs(),
      Math.min(15_000, 3 * (performance.now() - startedAt)),
    );
    if (Number.isFinite(pause))
      this.#timer = setTimeout(() => document.hidden || this.refresh(), pause);
    this.draw();
  }

  /** Returns the time until the next load. A failed load is retried whatever the user has chosen. */
  intervalMs() {
    const chosen = refreshInterval.get();
    return this.#failure || chosen === REFRESH_INTERVALS[0] ? this.periodMs : chosen.seconds * 1000;
  }

  draw() {
    const [data, failure] = [this.#data, this.#failure];
    if (statusOf(failure) === 404)
      return update(this, notFound(reason(failure)), this.renderMissing());
    if (data) {
      const age = `Showing data from ${this.#loadedAt.toLocaleTimeString()}. Retrying.`;
      update(this, !!failure && errorNotice(failure, age), this.render(data));
    } else if (failure) update(this, h("h1", "", this.caption), errorNotice(failure, "Retrying."));
    else update(this, h("p", "loading", "Loading…"));
  }

  /**
   * Updates the view's query parameters and reloads it. The state is kept in the URL so that links
   * can be shared.
   * @param {Record<string, string>} changes
   */
  setQuery(changes, delayMs = 0) {
    this.updateUrl(changes);
    this.#cancel();
    this.#timer = setTimeout(() => this.refresh(), delayMs);
  }

  /**
   * Updates the query parameters in the URL without reloading.
   * @param {Record<string, string>} changes
   */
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
    h("strong", "", "The cluster is temporarily unavailable"),
    h("p", "", sectionName() && ["The ", overview, " shows the cause and the remedy. "], retryNote),
    h("small", "", `Reason: ${reason(failure)}.`),
  );
}

/**
 * Renders a 404. It is not styled as an error, because clients routinely delete objects.
 * @param {string} cause
 */
function notFound(cause) {
  return [
    h("h1", "", "Not found"),
    h("p", { role: "alert" }, `Reason: ${cause}.`),
    h("p", "", h("a", { class: "button", href: address(sectionName()) }, "Back to the list")),
  ];
}
