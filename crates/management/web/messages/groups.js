// The blocked message groups of a queue.

/** @import { BlockedGroup, Queue } from "../api.js" */
import { get, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { duration, number, reason } from "../lib/format.js";
import { table } from "../parts/table.js";
import { card, empty, link } from "../parts/widgets.js";

/**
 * Returns the groups, or why they could not be listed: that must not hide the rest of the view.
 * @param {Queue} queue @returns {Promise<BlockedGroup[] | string>}
 */
export async function loadGroups({ vhost, name, groups_blocked }) {
  return groups_blocked ? get(path`queues/${vhost}/${name}/groups`).catch(reason) : [];
}

/** @param {Queue} queue @param {BlockedGroup[] | string} groups */
export function groupsCard({ groups_blocked: total = 0 }, groups) {
  if (typeof groups === "string") return card("Blocked groups", empty(groups));
  const body = table(groups, "No group is blocked.", [
    { title: "Key", cell: (group) => h("span", "name", group.key) },
    { title: "Reason", cell: (group) => group.reason },
    { title: "Consumer", cell: holder },
    { title: "Age", cell: (group) => duration(group.age_ms), end: true },
    { title: "Waiting", count: (group) => group.count },
  ]);
  const share = `the largest ${number(groups.length)} of ${number(total)}`;
  const isPartial = groups.length > 0 && total > groups.length;
  return card("Blocked groups", body, isPartial && h("span", "muted", share));
}

/** @param {BlockedGroup} group */
const holder = ({ consumer, connection }) => [
  h("span", "name", consumer ?? "–"),
  !!connection && h("small", "", link("connections", connection)),
];
