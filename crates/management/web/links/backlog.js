// Warns of the messages that a change to a shovel or upstream would discard.

/** @import { LinkBacklog } from "../api.js" */
import { get, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";

/**
 * Returns the warning, or false if every message is kept.
 * @param {string} component @param {{vhost: string, name: string}} row
 * @param {"lost_on_stop" | "lost_on_delete"} loss @param {string} [id] Selects one federation link.
 */
export async function discardWarning(component, { vhost, name }, loss, id) {
  /** @type {LinkBacklog[]} */
  const all = await get(path`link-backlogs/${vhost}`);
  const ofParameter = all.filter((link) => link.component === component && link.name === name);
  const links = ofParameter.filter((link) => id === undefined || link.id === id);
  const count = links.reduce((sum, link) => sum + link[loss], 0);
  if (count === 0 && links.some((link) => link.is_lower_bound && link.lost_on_delete === 0))
    return h("p", "failure", "Its pending messages could not be counted.");
  const bound = links.some((link) => link.is_lower_bound) ? "at least " : "";
  const messages = `${bound}${pluralize(count, "message")}`;
  const text = `This discards ${messages} that the destination has not accepted yet.`;
  return count > 0 && h("p", "failure", text);
}
