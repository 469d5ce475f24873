// Derives shard leadership and availability from the ring.

/** @import { Placement, Ring } from "../api.js" */

/**
 * Returns the placements with `leader` set to null where the shard is unavailable. The routing
 * table lists a leader until a quorum commits a new one, even if that leader is down or has lost
 * the majority of its replicas.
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

/** @param {Set<string | null>} up @param {(string | null)[]} group */
const isMajority = (up, group) => group.filter((node) => up.has(node)).length * 2 > group.length;

/**
 * Counts shards without a leader. `ring` is undefined without the monitoring tag.
 * @param {Ring | undefined} ring
 */
export const leaderlessCount = (ring) =>
  ring ? effectivePlacements(ring).filter(({ leader }) => !leader).length : 0;

/**
 * Whether a node still hosts shards. The API reports a node as drained as soon as the operator
 * requests the drain, long before it is safe to stop.
 * @param {Ring | undefined} ring @param {string} node
 */
export function hostsShards(ring, node) {
  const isThere = (/** @type {Placement} */ { leader, replicas }) =>
    leader === node || replicas?.includes(node);
  return !!ring && (ring.placements.some(isThere) || ring.moves.some(({ from }) => from === node));
}
