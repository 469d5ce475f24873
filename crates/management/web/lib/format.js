// Formats numbers and values for display. An unknown number is shown as a dash, never as zero.

/** @import { Stats } from "../api.js" */

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const oneDecimal = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
export const compact = new Intl.NumberFormat("en", { notation: "compact" }).format;

/** @param {number | undefined} value */
export const number = (value) =>
  value == null ? "–" : (value < 10 ? oneDecimal : whole).format(value);

/** @param {number | undefined} share From 0 to 1. */
export const percent = (share) => (share == null ? "–" : `${number(100 * share)}%`);

/** @param {number} count @param {string} noun */
export const pluralize = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;

/** @param {Stats | undefined} stats @param {string} name */
export const rate = (stats, name) => stats?.[`${name}_details`]?.rate ?? 0;

/** @param {number | undefined} value */
export function bytes(value) {
  if (value == null) return "–";
  const power = Math.min(4, Math.floor(Math.log2(Math.max(value, 1)) / 10));
  return `${number(value / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {number} ms */
export function duration(ms) {
  const units = Object.entries({ d: 86_400_000, h: 3_600_000, min: 60_000, s: 1000 });
  const [unit, size] = units.find(([, size]) => ms >= size) ?? ["ms", 1];
  return `${number(ms / size)} ${unit}`;
}

/** @param {unknown} value */
export const plain = (value) => (typeof value === "string" ? value : JSON.stringify(value));

/** @param {unknown} error */
export const reason = (error) => (error instanceof Error ? error.message : String(error));

/**
 * Truncates text in the middle, because names usually differ at their start or end.
 * @param {string} text @param {number} maxLength
 */
export function shortened(text, maxLength) {
  const [chars, half] = [[...text], Math.floor(maxLength / 2)];
  if (chars.length <= maxLength) return text;
  return `${chars.slice(0, half).join("")}…${chars.slice(1 - half).join("")}`;
}

/**
 * Returns `amq.default` for the default exchange, its name in URLs and permissions.
 * @param {string} name
 */
export const exchangeName = (name) => name || "amq.default";
