// Who serves the shards.

/** @import { Placement, Ring } from "../api.js" */

/**
 * The table names a leader until a majority writes down another. One that is down, or lacks a
 * majority of its replicas, serves nothing meanwhile.
 * @param {Ring} ring @returns {Placement[]}
 */
export function served({ members, placements }) {
  const up = new Set(members.filter(({ up }) => up).map(({ name }) => name));
  return placements.map((placement) => {
    const { leader, replicas } = placement;
    const hasMajority =
      !!replicas && replicas.filter((node) => up.has(node)).length * 2 > replicas.length;
    return { ...placement, leader: leader && up.has(leader) && hasMajority ? leader : null };
  });
}

/** @param {Ring | undefined} ring Only monitors see it. */
export const unled = (ring) => (ring ? served(ring).filter(({ leader }) => !leader).length : 0);

/**
 * A node counts as drained from the operator's word on, long before it may be stopped.
 * @param {Ring | undefined} ring @param {string} node
 */
export function holdsShards(ring, node) {
  const isThere = (/** @type {Placement} */ { leader, replicas }) =>
    leader === node || replicas?.includes(node);
  return !!ring && (ring.placements.some(isThere) || ring.moves.some(({ from }) => from === node));
}
