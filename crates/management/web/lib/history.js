// Loads the history for charts over the time span that the user has selected.

/** @import { ChartHistory, History } from "../api.js" */
/** @import { Query } from "./api.js" */
import { get } from "./api.js";

/** The selectable spans. Each has its own resolution on the node. */
export const SPANS = [
  { seconds: 600, label: "Last 10 minutes", axis: ["10 min ago", "5 min ago"] },
  { seconds: 3600, label: "Last hour", axis: ["1 h ago", "30 min ago"] },
  { seconds: 28_800, label: "Last 8 hours", axis: ["8 h ago", "4 h ago"] },
  { seconds: 86_400, label: "Last 24 hours", axis: ["24 h ago", "12 h ago"] },
];

/** The selected span, shared by all charts of a browser tab. */
export const chartSpan = {
  get: () =>
    SPANS.find(({ seconds }) => String(seconds) === sessionStorage.getItem("warren.span")) ??
    SPANS[0],
  set: (/** @type {string} */ seconds) => sessionStorage.setItem("warren.span", seconds),
};

/** @param {Query} subject @returns {Promise<ChartHistory>} */
export async function loadHistory(subject) {
  const span = chartSpan.get();
  /** @type {History} */
  const history = await get("history", { ...subject, seconds: span.seconds, partial: true });
  const points = history.samples.map(({ age_ms, partial, rates, ...values }) => ({
    age_ms,
    partial,
    values: { ...values, ...rates },
  }));
  return { ...history, points, span };
}
