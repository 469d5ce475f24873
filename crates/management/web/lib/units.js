// Converts durations and sizes with a unit to the numbers that the broker expects, as `warrenctl`
// does. Any other text is left for the broker to check.

const DURATION_KEYS = [
  "cache-ttl",
  "consumer-disconnected-timeout",
  "consumer-timeout",
  "delay",
  "delayed-retry-max",
  "delayed-retry-min",
  "delivery-delay",
  "expires",
  "message-ttl",
];
const SIZE_KEYS = [
  "max-in-memory-bytes",
  "max-length-bytes",
  "stream-filter-size-bytes",
  "stream-max-segment-size-bytes",
];
const DAY_MS = 86_400_000;
/** @type {[RegExp, number][]} A capital M is missing, because it could mean minutes or months. */
const DURATION_UNITS = [
  [/^ms$/i, 1],
  [/^(s|sec|seconds?)$/i, 1000],
  [/^m$/, 60_000],
  [/^(min|minutes?)$/i, 60_000],
  [/^(h|hours?)$/i, 3_600_000],
  [/^(d|days?)$/i, DAY_MS],
  [/^(w|weeks?)$/i, 7 * DAY_MS],
  [/^(y|years?)$/i, 365 * DAY_MS],
];

/**
 * Returns the value of a setting that was typed with a unit, or `undefined` for any other text.
 * @param {string} key A policy key, or an argument without its `x-`.
 * @param {string} text
 */
export function withoutUnit(key, text) {
  if (DURATION_KEYS.includes(key)) return milliseconds(text);
  if (SIZE_KEYS.includes(key)) return size(text);
  // A client that declares the stream again must find its own spelling.
  if (key !== "max-age" || /^\d+[YMDhms]$/.test(text)) return undefined;
  const ms = milliseconds(text);
  return ms && ms % 1000 === 0 ? `${ms / 1000}s` : undefined;
}

/** Parses a duration such as `1.5h` or `1h30m`. @param {string} text */
export function milliseconds(text) {
  const parts = [...text.matchAll(/\s*(\d+(?:\.\d+)?)\s*([a-z]+)/giy)];
  if (!text || parts.map(([part]) => part).join("") !== text) return undefined;
  let total = 0;
  for (const [, number, unit = ""] of parts)
    total += Number(number) * (DURATION_UNITS.find(([name]) => name.test(unit))?.[1] ?? Number.NaN);
  const whole = Math.round(total);
  return Number.isSafeInteger(whole) && Math.abs(total - whole) < 1e-3 ? whole : undefined;
}

/** Parses a size in RabbitMQ's units: `kB` is 1000 bytes, `k` and `KiB` 1024. @param {string} text */
function size(text) {
  const found = /^(\d+(?:\.\d+)?)\s*(?:b|([kmgtp])(b|i|ib)?)$/.exec(text.toLowerCase());
  if (!found) return undefined;
  const [, number, prefix, rest] = found;
  const factor = (rest === "b" ? 1000 : 1024) ** (prefix ? "kmgtp".indexOf(prefix) + 1 : 0);
  // The addition keeps a product such as 1.005 * 1000 from being rounded down to 1004.
  const bytes = Math.floor(Number(number) * factor + 1e-3);
  return Number.isSafeInteger(bytes) ? bytes : undefined;
}
