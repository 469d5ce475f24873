// The findings of `warrenctl doctor`, for the views that show them next to their own data.

/** @import { Diagnosis, Finding } from "../api.js" */
/** @import { Problem } from "./banners.js" */
import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { reason } from "../lib/format.js";
import { has } from "../lib/session.js";
import { address } from "../lib/view.js";
import { code, exchangeLink, link, notice } from "./widgets.js";

/** Loads findings in the background: the checks visit every queue, and must not delay a view. */
export class Findings {
  /** @type {Diagnosis | undefined} */
  diagnosis;
  /** Why the last request failed; empty if it succeeded. */
  failure = "";
  #isLoading = false;

  /** @param {HTMLElement & {draw(): void}} view */
  constructor(view) {
    this.view = view;
  }

  /** @param {string} [vhost] Restricts the checks of queues and exchanges. */
  async reload(vhost) {
    if (this.#isLoading) return;
    this.#isLoading = true;
    try {
      [this.diagnosis, this.failure] = [await get("doctor", { vhost }), ""];
    } catch (error) {
      [this.diagnosis, this.failure] = [undefined, reason(error)];
    }
    this.#isLoading = false;
    if (this.view.isConnected) this.view.draw();
  }

  /**
   * Renders the findings about one object.
   * @param {Pick<Finding, "vhost" | "queue" | "exchange" | "node">} object
   */
  about(object) {
    const concerns = (/** @type {Finding} */ finding) =>
      Object.entries(object).every(([key, name]) => Reflect.get(finding, key) === name);
    const notices = (this.diagnosis?.findings ?? [])
      .filter(concerns)
      .map((finding) => notice(toneOf(finding), finding.summary, withCommands(finding.remedy)));
    return notices.length > 0 && h("div", "stack", notices);
  }
}

/** @param {Finding} finding @returns {Problem} */
export function problemOf(finding) {
  const { check, vhost, queue, exchange, shovel, node, summary, remedy } = finding;
  return {
    id: JSON.stringify([check, vhost, queue, exchange, shovel, node]),
    tone: toneOf(finding),
    title: summary,
    isCollapsible: finding.severity !== "error",
    remedy: [...withCommands(remedy), " ", subjectLinks(finding)],
  };
}

/** @param {Finding} finding */
const toneOf = ({ severity }) => (severity === "error" ? "bad" : "warn");

/** Shows the commands that a remedy has between backticks as code. @param {string} text */
const withCommands = (text) =>
  text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? code(part) : part));

/** @param {Finding} finding */
function subjectLinks({ vhost, queue, exchange, shovel, node }) {
  const links = [
    vhost !== undefined && queue !== undefined && link("queues", vhost, queue),
    vhost !== undefined && exchange !== undefined && exchangeLink(vhost, exchange),
    shovel !== undefined && h("a", { href: address("links") }, shovel),
    node !== undefined && has("monitoring") && link("nodes", node),
  ];
  return h("span", "subjects", links);
}
