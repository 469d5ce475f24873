// Converts field values, such as headers and arguments, from and to text without changing their
// type or rounding them.

/** Only a text with this many digits in a row can have an integer that a double would round. */
const LONG_INTEGER = /(?<![.\d])\d{16}/;

/** A number that keeps its spelling when it is shown or sent. Arithmetic uses the nearest double. */
export class SpelledNumber extends Number {
  #source;

  /** @param {string} source */
  constructor(source) {
    super(source);
    this.#source = source;
  }

  toString() {
    return this.#source;
  }

  toJSON() {
    return Reflect.get(JSON, "rawJSON")(this.#source);
  }
}

/**
 * Parses JSON without rounding 64-bit integers, such as ids in headers, if the browser supports it.
 * @param {string} text
 */
export function parseExactly(text) {
  if (!LONG_INTEGER.test(text)) return JSON.parse(text);
  return parseKeeping(text, (value) => Number.isInteger(value) && !Number.isSafeInteger(value));
}

/**
 * Parses JSON that will be sent to the node. Every number keeps its spelling, and thus its AMQP type.
 * @param {string} text
 */
export const parseVerbatim = (text) => parseKeeping(text, (value) => typeof value === "number");

/** @param {string} text @param {(value: unknown) => boolean} keepsSource */
function parseKeeping(text, keepsSource) {
  /** @type {(key: string, value: unknown, context?: {source: string}) => unknown} */
  const keep = (_, value, context) =>
    context && keepsSource(value) ? new SpelledNumber(context.source) : value;
  return JSON.parse(text, keep);
}

/**
 * Parses the value in `name = value`. Text that is not valid JSON is a string.
 * @param {string} text @param {(json: string) => unknown} parse @returns {unknown}
 */
export function readValue(text, parse = parseExactly) {
  try {
    return parse(text);
  } catch {
    return text;
  }
}

/**
 * Formats a value as it must be typed. A string has quotes only if it would be misread without them.
 * @param {unknown} value
 */
export function formatValue(value) {
  const isBare = typeof value === "string" && !!value && readValue(value.trim()) === value;
  return isBare ? value : JSON.stringify(value);
}
