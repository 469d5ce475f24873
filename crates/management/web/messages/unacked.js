// The unacknowledged messages of a queue, with their holders.

/** @import { Queue, UnackedMessage } from "../api.js" */
import { get, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, duration, number, reason } from "../lib/format.js";
import { table } from "../parts/table.js";
import { card, empty, link } from "../parts/widgets.js";

const TITLE = "Unacknowledged messages";
const COUNT = 10;

/**
 * Returns the oldest messages, or why they could not be listed: that must not hide the rest of the view.
 * @param {Queue} queue @returns {Promise<UnackedMessage[] | string>}
 */
export async function loadUnacked({ vhost, name, messages_unacknowledged: total }) {
  return total ? get(path`queues/${vhost}/${name}/unacked`, { count: COUNT }).catch(reason) : [];
}

/** @param {Queue} queue @param {UnackedMessage[] | string} messages */
export function unackedCard({ messages_unacknowledged: total = 0 }, messages) {
  if (typeof messages === "string") return card(TITLE, empty(messages));
  const body = table(messages, "No client holds a message.", [
    { title: "Consumer", cell: (m) => h("span", "name", m.consumer ?? "–") },
    { title: "Connection", cell: (m) => (m.connection ? link("connections", m.connection) : "–") },
    { title: "User", cell: (m) => m.user ?? "–" },
    { title: "Held for", cell: (m) => duration(m.age_ms), end: true },
    { title: "Deliveries", count: (m) => m.delivery_count },
    { title: "Size", cell: (m) => bytes(m.payload_bytes), end: true },
  ]);
  const share = `the oldest ${COUNT} of ${number(total)}`;
  return card(TITLE, body, messages.length === COUNT && total > COUNT && h("span", "muted", share));
}
