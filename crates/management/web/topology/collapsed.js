// The buttons that add collapsed exchanges to the topology diagram.

/** @import { Graph } from "./graph.js" */
import { h } from "../lib/dom.js";
import { compact, exchangeName, pluralize, shortened } from "../lib/format.js";
import { withRate } from "./graph.js";

/**
 * @param {Graph["collapsed"]} exchanges @param {Set<string>} opened
 * @param {(name: string) => void} toggle
 */
export function collapsedExchanges(exchanges, opened, toggle) {
  const buttons = exchanges.map(({ name, source, isTraced }) =>
    h(
      "button",
      {
        class: isTraced ? "chip lit" : "chip",
        title: source && `${name}: ${source.type}, ${pluralize(source.end_count, "destination")}`,
        "aria-label": exchangeName(name),
        "aria-pressed": String(opened.has(name)),
        onclick: () => toggle(name),
      },
      h("strong", "", shortened(exchangeName(name), 28)),
      source && withRate(` → ${compact(source.end_count)}`, source.rate),
    ),
  );
  const label = "Collapsed exchanges";
  return (
    buttons.length > 0 &&
    h(
      "div",
      { class: "row collapsed", role: "group", "aria-label": label },
      h("small", "", `${label}, with their numbers of destinations. Select one to draw it.`),
      buttons,
    )
  );
}
