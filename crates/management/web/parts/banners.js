// Shows problems as banners that the user can dismiss. A dismissal lasts for the browser tab, and
// ends when the problem does, so that a problem which returns is shown again.

/** @import { Content } from "../lib/dom.js" */
import { h } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";
import { scope } from "../lib/session.js";
import { address } from "../lib/view.js";
import { button, notice } from "./widgets.js";

/**
 * @typedef {object} Problem
 * @property {"bad" | "warn"} tone
 * @property {string} title
 * @property {Content} remedy
 * @property {boolean} [isCollapsible] Whether a banner shows the remedy only on request.
 * @property {string} id Stays equal while the numbers in the title change.
 */

/** More banners would push the rest of the view off the screen. */
const BANNERS_MAX = 4;

/** @type {Set<string>} The collapsible problems whose remedies the user has opened. */
const expanded = new Set();

/** The list of problems depends on the selected virtual host. */
const storageKey = () => `warren.dismissed.${scope.get() ?? ""}`;

/** @returns {string[]} */
const readDismissed = () => JSON.parse(sessionStorage.getItem(storageKey()) ?? "[]");

/** @param {string[]} ids */
function writeDismissed(ids) {
  if (ids.length) sessionStorage.setItem(storageKey(), JSON.stringify(ids));
  else sessionStorage.removeItem(storageKey());
}

/** A warning that becomes an error counts as a new problem. @param {Problem} problem */
const idOf = ({ tone, id }) => `${tone} ${id}`;

/**
 * @param {{draw(): void}} view @param {Problem[]} problems
 * @param {boolean} isComplete Whether a problem that is not listed has ended.
 */
export function banners(view, problems, isComplete) {
  const current = problems.map(idOf);
  if (isComplete) writeDismissed(readDismissed().filter((id) => current.includes(id)));
  const dismissed = readDismissed();
  const change = (/** @type {string[]} */ ids) => {
    writeDismissed(ids);
    view.draw();
  };
  const banner = (/** @type {Problem} */ problem) => {
    const onclick = () => change([...dismissed, idOf(problem)]);
    const element = notice(`${problem.tone} dismissible`, problem.title, problem.remedy);
    if (problem.isCollapsible) addToggle(element, idOf(problem), view);
    element.append(h("button", { "aria-label": "Dismiss", title: "Dismiss", onclick }, "×"));
    return element;
  };
  const shown = problems.filter((problem) => !dismissed.includes(idOf(problem)));
  const more = Math.max(0, shown.length - BANNERS_MAX);
  const hidden = problems.length - shown.length;
  return [
    ...shown.slice(0, BANNERS_MAX).map(banner),
    hidden + more > 0 &&
      h(
        "p",
        "row muted",
        more > 0 && h("a", { href: address("doctor") }, pluralize(more, "more problem")),
        hidden > 0 && [
          h("span", "", `${pluralize(hidden, "problem")} dismissed`),
          button("Show again", () => change([]), "chip"),
        ],
      ),
  ];
}

/**
 * Hides a notice's remedy behind a button.
 * @param {HTMLElement} element @param {string} id @param {{draw(): void}} view
 */
function addToggle(element, id, view) {
  const toggle = () => {
    if (!expanded.delete(id)) expanded.add(id);
    view.draw();
  };
  const [control, remedy] = [button("Remedy", toggle, "chip"), element.querySelector("p")];
  control.setAttribute("aria-expanded", String(expanded.has(id)));
  remedy?.toggleAttribute("hidden", !expanded.has(id));
  remedy?.before(control);
}
