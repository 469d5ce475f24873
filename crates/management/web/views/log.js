// Follows the log of the node that serves the UI.

/** @import { Log } from "../api.js" */
import { get } from "../lib/api.js";
import { h, withValue } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";
import { View } from "../lib/view.js";
import { button, empty, heading } from "../parts/widgets.js";

const LINES_MAX = 1000;
/** @type {Record<string, string>} */
const TONES = { ERROR: "bad", WARN: "warn", INFO: "accent" };

/** @extends {View<Log>} */
export class LogView extends View {
  periodMs = 1000;
  #isPaused = false;
  /** @type {Log | undefined} */
  #log;

  async load() {
    const before = this.#log;
    if (before && this.#isPaused) return before;
    // Request the last known line again. If its text differs, the log belongs to another process:
    // the node restarted, or a load balancer picked a different node.
    if (before?.lines.length) {
      /** @type {Log} */
      const more = await get("log", { since: before.next - 1, limit: LINES_MAX });
      if (more.lines[0]?.text === before.lines.at(-1)?.text) {
        this.#log = { ...more, lines: [...before.lines, ...more.lines.slice(1)].slice(-LINES_MAX) };
        return this.#log;
      }
    }
    this.#log = /** @type {Log} */ (await get("log", { limit: LINES_MAX }));
    return this.#log;
  }

  /** @param {Log} log */
  render({ node, lines }) {
    const part = this.query.get("find") ?? "";
    const found = lines.filter(({ text }) => text.toLowerCase().includes(part.toLowerCase()));
    const oninput = withValue((find) => this.setQuery({ find }));
    const toggle = () => {
      this.#isPaused = !this.#isPaused;
      this.refresh();
    };
    return [
      heading("Log", `The last ${pluralize(lines.length, "line")} of ${node}`),
      h(
        "section",
        "card",
        h(
          "header",
          "",
          h("input", {
            type: "search",
            placeholder: "Filter lines",
            "aria-label": "Filter lines",
            value: part,
            oninput,
          }),
          button(this.#isPaused ? "Follow" : "Pause", toggle),
        ),
        found.length
          ? h("div", { class: "log", tabindex: 0 }, h("div", "", found.map(line)))
          : empty("No lines."),
      ),
    ];
  }
}

/** @param {{text: string}} line */
function line({ text }) {
  const [, time, level, rest] = /^(\S+?)\.\d+Z +([A-Z]+) (.*)$/s.exec(text) ?? [];
  if (!level) return h("p", "", text);
  return h(
    "p",
    "",
    h("span", "muted", `${time}Z`),
    h("b", TONES[level] ?? "", level),
    h("span", "", rest),
  );
}
