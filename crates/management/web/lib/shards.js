// Who serves the shards.

/** @import { Placement, Ring } from "../api.js" */

/**
 * The table names a leader until a majority writes down another. One that is down, or lacks a
 * majority of its replicas, serves nothing meanwhile.
 * @param {Ring} ring @returns {Placement[]}
 */
export function effectivePlacements({ members, placements }) {
  const up = namesUp(members);
  return placements.map((placement) => {
    const { leader, replicas } = placement;
    const hasMajority = isMajority(up, replicas ?? []);
    return { ...placement, leader: leader && up.has(leader) && hasMajority ? leader : null };
  });
}

/** @param {Ring["members"]} members */
const namesUp = (members) => new Set(members.filter(({ up }) => up).map(({ name }) => name));

/** @param {Set<string>} up @param {string[]} group */
export const isMajority = (up, group) =>
  group.filter((node) => up.has(node)).length * 2 > group.length;

/**
 * Whether a node has a replica of a shard that lacks its majority.
 * @param {Ring | undefined} ring @param {string} node
 */
export function isNeededForQuorum(ring, node) {
  const up = namesUp(ring?.members ?? []);
  return !!ring?.placements.some(
    ({ replicas }) => replicas?.includes(node) && !isMajority(up, replicas),
  );
}

/** @param {Ring | undefined} ring Only monitors see it. */
export const leaderlessCount = (ring) =>
  ring ? effectivePlacements(ring).filter(({ leader }) => !leader).length : 0;

/**
 * A node counts as drained from the operator's word on, long before it may be stopped.
 * @param {Ring | undefined} ring @param {string} node
 */
export function hostsShards(ring, node) {
  const isThere = (/** @type {Placement} */ { leader, replicas }) =>
    leader === node || replicas?.includes(node);
  return !!ring && (ring.placements.some(isThere) || ring.moves.some(({ from }) => from === node));
}
