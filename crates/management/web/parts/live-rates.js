// Charts the rates of an exchange, a connection or a channel. Nodes keep at most a minute of these,
// so the browser records the rates of each load while the view is open.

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
  #isSeeded = false;
  #openedMs = Date.now();

  /** @param {string} title @param {Series[]} series @param {boolean} [isBytes] */
  constructor(title, series, isBytes) {
    this.title = title;
    this.series = series;
    this.isBytes = isBytes;
  }

  /**
   * Starts the chart with rates from before the page was opened. Later calls have no effect.
   * @param {({age_ms: number} & Record<string, number>)[]} earlier Oldest first.
   */
  seed(earlier) {
    if (this.#samples.length) return;
    this.#samples = earlier.map(({ age_ms, ...values }) => ({ atMs: Date.now() - age_ms, values }));
    this.#isSeeded = earlier.length > 0;
  }

  /** @param {Stats | undefined} stats */
  record(stats) {
    const atMs = Date.now();
    const rates = this.series.map(({ key, counter }) => [key, rate(stats, counter ?? key)]);
    this.#samples = this.#samples.filter((sample) => atMs - sample.atMs <= RETENTION_MS);
    this.#samples.push({ atMs, values: Object.fromEntries(rates) });
  }

  card() {
    const openMs = Date.now() - this.#openedMs;
    const span = LIVE_SPANS.find(({ seconds }) => openMs <= seconds * 1000) ?? SPANS[1];
    const points = this.#samples
      .map(({ atMs, values }) => ({ age_ms: Date.now() - atMs, partial: false, values }))
      .filter(
        ({ age_ms }, index, all) => age_ms <= span.seconds * 1000 || index === all.length - 1,
      );
    const intervalMs = refreshInterval.get().seconds * 1000;
    const step_ms = Math.max(STEP_MIN_MS, Number.isFinite(intervalMs) ? intervalMs : 0);
    const metrics = this.series.map((one) => ({ ...one, now: points.at(-1)?.values[one.key] }));
    return card(
      this.title,
      figuresAndChart(metrics, { points, span, step_ms }, this.isBytes),
      h("span", "muted", `since ${this.#isSeeded ? "a minute before " : ""}you opened this page`),
    );
  }
}
