// The lists of connections, channels and consumers, in which only monitoring users see those of
// other users.

/** @import { Page } from "../api.js" */
import { pluralize } from "../lib/format.js";
import { has } from "../lib/session.js";
import { heading } from "./widgets.js";

/** @param {string} title @param {string} noun @param {Page<unknown>} page */
export function clientsHeading(title, noun, { total_count }) {
  const count = pluralize(total_count, noun);
  return heading(title, has("monitoring") ? count : `${count} of your own user`);
}

/** Returns the text for an empty list. @param {string} nouns */
export function noClients(nouns) {
  if (has("monitoring")) return `No ${nouns}.`;
  return `Your user has no ${nouns}. Those of other users need the monitoring tag, but a queue's page lists all its consumers.`;
}
