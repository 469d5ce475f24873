// Line chart of a history. The pointer or the arrow keys select a single sample. Partial samples
// are drawn dashed.

/** @import { Point, Timeline } from "../api.js" */
import { fill, h, svg, update } from "../lib/dom.js";
import { bytes, compact, number } from "../lib/format.js";

/** Samples more steps apart than this are not joined, because there is no data between them. */
const GAP_STEPS = 1.6;

/**
 * @typedef {object} Series
 * @property {string} key The name of its value in a point.
 * @property {string} label
 * @property {string} tone The class that sets its colour.
 * @property {string} [counter] Its name in `message_stats`, if that differs from `key`.
 */
/** @typedef {{history: Timeline, series: Series[], isBytes?: boolean}} Plot */

/** @param {Plot} plot */
export function chart(plot) {
  const label = `${plot.series.map(({ label }) => label).join(" and ")}, ${plot.history.span.label.toLowerCase()}`;
  return fill(
    new Chart(plot),
    { plot, tabindex: 0, role: "group", "aria-label": label, class: plot.isBytes && "bytes" },
    [],
  );
}

class Chart extends HTMLElement {
  /** @type {Plot} */
  #plot;
  /** @type {number | undefined} */
  #pointedAgeMs;

  /** @param {Plot} plot */
  constructor(plot) {
    super();
    this.#plot = plot;
  }

  get #spanMs() {
    return this.#plot.history.span.seconds * 1000;
  }

  /** @param {Plot} plot */
  set plot(plot) {
    this.#plot = plot;
    if (this.isConnected) this.#draw();
  }

  connectedCallback() {
    this.onpointermove = (/** @type {PointerEvent} */ { clientX }) => {
      const { right, width } = this.getBoundingClientRect();
      this.#point(((right - clientX) / width) * this.#spanMs);
    };
    this.onkeydown = (/** @type {KeyboardEvent} */ { key }) => {
      const step = ({ ArrowLeft: 1, ArrowRight: -1 }[key] ?? 0) * this.#plot.history.step_ms;
      if (step) this.#point(Math.min(this.#spanMs, Math.max(0, (this.#pointedAgeMs ?? 0) + step)));
    };
    this.onpointerleave = this.onblur = () => this.#point(undefined);
    this.#draw();
  }

  /** @param {number | undefined} ageMs */
  #point(ageMs) {
    this.#pointedAgeMs = ageMs;
    this.#draw();
  }

  #draw() {
    const { series, history, isBytes } = this.#plot;
    const samples = history.points.filter(({ age_ms }) => age_ms <= this.#spanMs);
    const x = (/** @type {Point} */ { age_ms }) => (100 - (100 * age_ms) / this.#spanMs).toFixed(2);
    const peak = Math.max(
      0,
      ...series.flatMap(({ key }) => samples.map((s) => s.values[key] ?? 0)),
    );
    const unit = isBytes ? 1024 ** Math.floor(Math.log2(Math.max(peak, 1)) / 10) : 1;
    const top = unit * axisMax(peak / unit);
    const pointed = nearest(samples, this.#pointedAgeMs ?? Infinity, history.step_ms);
    // The first series is drawn last, so that it covers the others where they are equal.
    const lines = [...series].reverse().map(({ key, tone }) => {
      const known = samples.filter(({ values }) => values[key] !== undefined);
      return svg(
        "g",
        `${key} ${tone}`,
        runs(known, history.step_ms).map((run) => line(run, key, top, x)),
      );
    });
    const format = isBytes ? bytes : number;
    const cursor = pointed && svg("path", { class: "cursor", d: `M${x(pointed)} 0v100` });
    const values =
      pointed && series.map(({ key, label }) => `${label} ${format(pointed.values[key])}`);
    const time = pointed && new Date(Date.now() - pointed.age_ms).toLocaleTimeString();
    update(
      this,
      svg(
        "svg",
        { "aria-hidden": "true" },
        [0, 0.5, 1].map((share) => gridLine(share, (isBytes ? bytes : compact)(top * share))),
        svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" }, lines, cursor),
      ),
      values
        ? h(
            "div",
            "axis pointed",
            [time, ...values, ...(pointed.partial ? ["partial"] : [])].join(" · "),
          )
        : h(
            "div",
            "axis",
            [history.span.axis[0], samples.length ? history.span.axis[1] : "no samples", "now"].map(
              (text) => h("span", "", text),
            ),
          ),
    );
  }
}

/**
 * Returns the sample nearest to an age, unless it is more than a step away. Samples are not evenly
 * spaced at the newest end, so several can be in reach.
 * @param {Point[]} samples @param {number} ageMs @param {number} stepMs
 */
function nearest(samples, ageMs, stepMs) {
  const distance = (/** @type {Point} */ { age_ms }) => Math.abs(age_ms - ageMs);
  const inReach = samples.filter((sample) => distance(sample) <= stepMs);
  return inReach.sort((a, b) => distance(a) - distance(b)).at(0);
}

/**
 * Rounds up to an axis maximum whose half is also a round number.
 * @param {number} maxValue
 */
function axisMax(maxValue) {
  const unit = 10 ** Math.floor(Math.log10(Math.max(maxValue, 1)));
  return unit * ([2, 4, 6, 8].find((times) => times * unit >= maxValue) ?? 10);
}

/** @param {number} share @param {string} label */
function gridLine(share, label) {
  const y = `${100 - 100 * share}%`;
  return [svg("line", { x2: "100%", y1: y, y2: y }), svg("text", { x: -8, y, dy: 4 }, label)];
}

/**
 * Splits the samples at gaps, and where they change between complete and partial.
 * @param {Point[]} samples @param {number} stepMs
 */
function runs(samples, stepMs) {
  /** @type {Point[][]} */
  const all = [];
  for (const [index, sample] of samples.entries()) {
    const before = samples[index - 1];
    const isGap = !before || before.age_ms - sample.age_ms > GAP_STEPS * stepMs;
    if (isGap || before.partial !== sample.partial) all.push([]);
    all.at(-1)?.push(sample);
  }
  return all;
}

/**
 * @param {Point[]} run @param {string} key @param {number} top
 * @param {(sample: Point) => string} x
 */
function line(run, key, top, x) {
  const d = `M${run.map((s) => `${x(s)} ${(100 - (100 * (s.values[key] ?? 0)) / top).toFixed(2)}`).join("L")}h0`;
  if (run[0].partial) return [svg("path", { class: "line partial", d })];
  return [
    svg("path", { class: "area", d: `${d}V100H${x(run[0])}z` }),
    svg("path", { class: "line", d }),
  ];
}

customElements.define("warren-chart", Chart);
