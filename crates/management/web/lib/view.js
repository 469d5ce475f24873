// The base of all views: loads, draws, and does so again while somebody looks.

/** @import { Content } from "./dom.js" */
import { Refusal } from "./api.js";
import { h, update } from "./dom.js";
import { reason } from "./format.js";

/** The pause in typing after which the node is asked. */
export const TYPING_MS = 150;

/** @param {string[]} names Addresses are RabbitMQ's: `#/queues/VHOST/NAME`. */
export const address = (...names) => `#/${names.map(encodeURIComponent).join("/")}`;

/** @template Data */
export class View extends HTMLElement {
  periodMs = 5000;
  /** @type {Data | undefined} */
  #data;
  #failure = "";
  #isGone = false;
  #loadedAt = new Date();
  #timer = 0;
  /** An answer counts only if no newer question was asked. */
  #turn = 0;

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
    return ++this.#turn;
  }

  async refresh() {
    const [turn, begun] = [this.#cancel(), performance.now()];
    const [outcome] = await Promise.allSettled([this.load()]);
    if (turn !== this.#turn) return;
    this.#isGone = false;
    if (outcome.status === "fulfilled") {
      [this.#data, this.#failure, this.#loadedAt] = [outcome.value, "", new Date()];
    } else {
      this.#failure = reason(outcome.reason);
      this.#isGone = outcome.reason instanceof Refusal && outcome.reason.status === 404;
      if (this.#isGone) this.#data = undefined;
    }
    // A node that takes long is asked less often.
    const pause = Math.max(this.periodMs, Math.min(15_000, 3 * (performance.now() - begun)));
    this.#timer = setTimeout(() => document.hidden || this.refresh(), pause);
    this.draw();
  }

  draw() {
    if (this.#isGone) return update(this, absence(this.#failure));
    const data = this.#data;
    const age = data && `The view is from ${this.#loadedAt.toLocaleTimeString()}. Trying again.`;
    const said = [h("strong", "", this.#failure), h("p", "", age || "")];
    update(
      this,
      this.#failure && h("div", { class: "notice bad", role: "alert" }, said),
      data ? this.render(data) : !this.#failure && h("p", "loading", "Loading…"),
    );
  }

  /**
   * Changes the view's state, which stands in its address so that it can be passed on.
   * @param {Record<string, string>} changes
   */
  choose(changes, delayMs = 0) {
    for (const [name, value] of Object.entries(changes)) {
      if (value) this.query.set(name, value);
      else this.query.delete(name);
    }
    const [place] = location.hash.split("?");
    history.replaceState(null, "", this.query.size ? `${place}?${this.query}` : place);
    this.#cancel();
    this.#timer = setTimeout(() => this.refresh(), delayMs);
  }
}

/** @param {string} why Objects come and go with their clients: that is no fault of the node. */
function absence(why) {
  const [section] = location.hash.slice(2).split(/[/?]/);
  return [
    h("h1", "", "Not there"),
    h("p", { role: "alert" }, `The node says: ${why}.`),
    h("p", "", h("a", { class: "button", href: address(section) }, "Back to the list")),
  ];
}
