// The bar above every view that shows a degraded, blocked or unavailable cluster. It cannot be
// dismissed, because it explains why the view may be incomplete.

/** @import { Verdict } from "../api.js" */
import { get } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { reason, shortened } from "../lib/format.js";
import { address } from "../lib/view.js";

const PERIOD_MS = 5000;
/** The bar stays on the screen, so it must leave room for the view. */
const CAUSE_CHARS_MAX = 240;

export class StatusBar extends HTMLElement {
  #timer = 0;
  #isLoading = false;
  /** Runs after each poll. */
  onpoll = () => {};

  connectedCallback() {
    Object.assign(this, { role: "region", ariaLabel: "Cluster status", ariaLive: "polite" });
    this.refresh();
  }

  disconnectedCallback() {
    clearTimeout(this.#timer);
  }

  async refresh() {
    if (this.#isLoading) return;
    clearTimeout(this.#timer);
    this.#isLoading = true;
    /** @type {Verdict} */
    const verdict = await get("cluster/verdict").catch((error) => ({
      state: "status unknown",
      summary: reason(error),
      findings: [],
    }));
    this.#isLoading = false;
    if (!this.isConnected) return;
    this.#timer = setTimeout(() => document.hidden || this.refresh(), PERIOD_MS);
    update(this, verdict.state !== "available" && bar(verdict));
    this.onpoll();
  }
}

/** @param {Verdict} verdict */
function bar({ state, summary, findings: [cause] }) {
  return h(
    "div",
    ["blocked", "unavailable"].includes(state) ? "bad" : "warn",
    h("strong", "", `Cluster ${state}`),
    h("p", "", summary, " ", cause && h("span", "wide", shortened(cause.summary, CAUSE_CHARS_MAX))),
    h("a", { href: address("doctor") }, "Causes and remedies"),
  );
}

customElements.define("warren-status-bar", StatusBar);
