// The conditions of a submitted search.

import { h } from "../lib/dom.js";
import { SpelledNumber } from "../lib/values.js";
import { readHeaders } from "../parts/fields.js";
import { code, facts } from "../parts/widgets.js";

/** The labels of the search form's text fields. */
export const TEXT_FIELDS = {
  message_id: "Message id",
  correlation_id: "Correlation id",
  routing_key: "Routing key",
  header: "Header",
  body_contains: "Body contains",
};

/** Ages refer to the time of the search, so that later requests select the same messages. */
export class Conditions {
  /** @type {Record<string, string>} The filled fields. */
  #values;
  #searchedAt = Date.now();

  /** @param {Record<string, string>} form */
  constructor(form) {
    const fields = Object.entries({ ...form, header: form.header.trim() });
    this.#values = Object.fromEntries(fields.filter(([, text]) => text));
  }

  get isEmpty() {
    return Object.keys(this.#values).length === 0;
  }

  /** Returns the fields of a request that is sent now. */
  toRequest() {
    const { header = "", min_age, max_age, ...texts } = this.#values;
    const elapsedMs = Math.max(0, Date.now() - this.#searchedAt);
    const ms = (/** @type {string} */ seconds) =>
      seconds ? Number(seconds) * 1000 + elapsedMs : undefined;
    // The node compares headers as text, and would shorten the number 1.10 to another version, 1.1.
    const spelled = Object.entries(readHeaders(header)).map(([name, value]) => [
      name,
      value instanceof SpelledNumber ? value.toString() : value,
    ]);
    const headers = Object.fromEntries(spelled);
    return { ...texts, headers, min_age_ms: ms(min_age), max_age_ms: ms(max_age) };
  }

  render() {
    if (this.isEmpty)
      return h("p", "failure", "The search has no conditions, so every ready message matches.");
    const { min_age, max_age } = this.#values;
    const time = new Date(this.#searchedAt).toLocaleTimeString();
    const texts = Object.entries(TEXT_FIELDS).map(([name, label]) => {
      const text = this.#values[name];
      return [label, !!text && code(text)];
    });
    return facts({
      ...Object.fromEntries(texts),
      "Older than": !!min_age && `${min_age} s at ${time}`,
      "Newer than": !!max_age && `${max_age} s at ${time}`,
    });
  }
}
