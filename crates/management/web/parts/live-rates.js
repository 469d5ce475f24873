// Charts the rates of an exchange, a connection or a channel. Nodes keep no history of these
// objects, so the browser records the rates of each load while the view is open.

/** @import { Stats } from "../api.js" */
/** @import { Series } from "./chart.js" */
import { h } from "../lib/dom.js";
import { rate } from "../lib/format.js";
import { SPANS } from "../lib/history.js";
import { refreshInterval } from "../lib/preferences.js";
import { figuresAndChart } from "./traffic.js";
import { card } from "./widgets.js";

/** The chart widens as samples accumulate. */
const LIVE_SPANS = [
  { seconds: 60, label: "Last minute", axis: ["1 min ago", "30 s ago"] },
  ...SPANS.slice(0, 2),
];
const RETENTION_MS = SPANS[1].seconds * 1000;
/** A slow node is polled less often, which must not leave gaps in the lines. */
const STEP_MIN_MS = 15_000;

export class LiveRates {
  /** @type {{atMs: number, values: Record<string, number>}[]} */
  #samples = [];

  /** @param {string} title @param {Series[]} series @param {boolean} [isBytes] */
  constructor(title, series, isBytes) {
    this.title = title;
    this.series = series;
    this.isBytes = isBytes;
  }

  /** @param {Stats | undefined} stats */
  record(stats) {
    const atMs = Date.now();
    const rates = this.series.map(({ key, counter }) => [key, rate(stats, counter ?? key)]);
    this.#samples = this.#samples.filter((sample) => atMs - sample.atMs <= RETENTION_MS);
    this.#samples.push({ atMs, values: Object.fromEntries(rates) });
  }

  card() {
    const points = this.#samples.map(({ atMs, values }) => ({
      age_ms: Date.now() - atMs,
      partial: false,
      values,
    }));
    const span = LIVE_SPANS.find(({ seconds }) => points[0].age_ms <= seconds * 1000) ?? SPANS[1];
    const intervalMs = refreshInterval.get().seconds * 1000;
    const step_ms = Math.max(STEP_MIN_MS, Number.isFinite(intervalMs) ? intervalMs : 0);
    const metrics = this.series.map((one) => ({ ...one, now: points.at(-1)?.values[one.key] }));
    return card(
      this.title,
      figuresAndChart(metrics, { points, span, step_ms }, this.isBytes),
      h("span", "muted", "since you opened this page"),
    );
  }
}
