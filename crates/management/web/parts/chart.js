// Line chart of the last ten minutes. The pointer or the arrow keys select a single sample.

/** @import { Metrics, Sample } from "../api.js" */
import { fill, h, svg, update } from "../lib/dom.js";
import { compact, number } from "../lib/format.js";

const SPAN_MS = 600_000;
const STEP_MS = 5000;
/** Samples further apart than this are not joined, because there is no data between them. */
const GAP_MS = 8000;

/** @typedef {{samples: Sample[], series: {key: keyof Metrics, label: string}[]}} Plot */

/** @param {Plot} plot */
export function chart(plot) {
  const label = `${plot.series.map(({ label }) => label).join(" and ")}, last ten minutes`;
  return fill(new Chart(), { plot, tabindex: 0, role: "group", "aria-label": label }, []);
}

class Chart extends HTMLElement {
  /** @type {Plot} */
  #plot = { samples: [], series: [] };
  /** @type {number | undefined} */
  #pointedAgeMs;

  /** @param {Plot} plot */
  set plot(plot) {
    this.#plot = plot;
    if (this.isConnected) this.#draw();
  }

  connectedCallback() {
    this.onpointermove = (/** @type {PointerEvent} */ { clientX }) => {
      const { right, width } = this.getBoundingClientRect();
      this.#point(((right - clientX) / width) * SPAN_MS);
    };
    this.onkeydown = (/** @type {KeyboardEvent} */ { key }) => {
      const step = { ArrowLeft: STEP_MS, ArrowRight: -STEP_MS }[key];
      if (step) this.#point(Math.min(SPAN_MS, Math.max(0, (this.#pointedAgeMs ?? 0) + step)));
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
    const { series } = this.#plot;
    const samples = this.#plot.samples.filter(({ age_ms }) => age_ms <= SPAN_MS);
    const top = axisMax(Math.max(0, ...series.flatMap(({ key }) => samples.map((s) => s[key]))));
    const age = this.#pointedAgeMs ?? Infinity;
    const pointed = samples.find(({ age_ms }) => Math.abs(age_ms - age) <= STEP_MS * 0.6);
    const lines = series.map(({ key }) =>
      svg(
        "g",
        key,
        runs(samples).map((run) => line(run, key, top)),
      ),
    );
    const cursor = pointed && svg("path", { class: "cursor", d: `M${x(pointed)} 0v100` });
    const values = pointed && series.map(({ key, label }) => `${label} ${number(pointed[key])}`);
    const time = pointed && new Date(Date.now() - pointed.age_ms).toLocaleTimeString();
    update(
      this,
      svg(
        "svg",
        { "aria-hidden": "true" },
        [0, 0.5, 1].map((share) => gridLine(share, top)),
        svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" }, lines, cursor),
      ),
      values
        ? h("div", "axis pointed", [time, ...values].join(" · "))
        : h(
            "div",
            "axis",
            ["10 min ago", samples.length ? "5 min ago" : "no samples", "now"].map((text) =>
              h("span", "", text),
            ),
          ),
    );
  }
}

/** @param {Sample} sample */
const x = (sample) => (100 - (100 * sample.age_ms) / SPAN_MS).toFixed(2);

/**
 * Rounds up to an axis maximum whose half is also a round number.
 * @param {number} maxValue
 */
function axisMax(maxValue) {
  const unit = 10 ** Math.floor(Math.log10(Math.max(maxValue, 1)));
  return unit * ([2, 4, 6, 8].find((times) => times * unit >= maxValue) ?? 10);
}

/** @param {number} share @param {number} top */
function gridLine(share, top) {
  const y = `${100 - 100 * share}%`;
  return [
    svg("line", { x2: "100%", y1: y, y2: y }),
    svg("text", { x: -8, y, dy: 4 }, compact(top * share)),
  ];
}

/** @param {Sample[]} samples */
function runs(samples) {
  /** @type {Sample[][]} */
  const all = [];
  for (const [index, sample] of samples.entries()) {
    if (!index || samples[index - 1].age_ms - sample.age_ms > GAP_MS) all.push([]);
    all.at(-1)?.push(sample);
  }
  return all;
}

/** @param {Sample[]} run @param {keyof Metrics} key @param {number} top */
function line(run, key, top) {
  const d = `M${run.map((s) => `${x(s)} ${(100 - (100 * s[key]) / top).toFixed(2)}`).join("L")}h0`;
  return [
    svg("path", { class: "area", d: `${d}V100H${x(run[0])}z` }),
    svg("path", { class: "line", d }),
  ];
}

customElements.define("warren-chart", Chart);
