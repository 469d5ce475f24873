// Draws the shards as a ring. The outer band has the leader's colour, and the inner bands have the
// followers' colours.

/** @import { Placement } from "../api.js" */
import { svg } from "../lib/dom.js";

/** Above this shard count, the shard numbers do not fit and are omitted. */
const NUMBERED_MAX = 64;
/** Up to this shard count, the numbers can be drawn large enough to read on a phone. */
const ROOMY_MAX = 32;

/**
 * @typedef {object} Scene
 * @property {Placement[]} shards
 * @property {Map<number, string | null>} markers Shards to mark with a dot, each mapped to the node
 * whose colour the dot has.
 * @property {boolean} dimUnmarked
 * @property {(node: string | null) => boolean} isUp
 * @property {(node: string | null) => string} tone
 * @property {string[]} caption The number in the centre and its label.
 */

/** @param {Scene} scene */
export function ringPicture(scene) {
  const [big, small] = scene.caption;
  return svg(
    "svg",
    {
      class: scene.shards.length <= ROOMY_MAX ? "ring roomy" : "ring",
      viewBox: "-220 -220 440 440",
      role: "img",
      "aria-label": `${big} ${small}`,
    },
    scene.shards.map((placement, position) => sector(placement, position, scene)),
    svg("text", { class: "big", y: -10 }, big),
    svg("text", { y: 26 }, small),
  );
}

/** @param {Placement} placement @param {number} position @param {Scene} scene */
function sector(
  { shard, leader, replicas },
  position,
  { shards, markers, dimUnmarked, isUp, tone },
) {
  const gap = Math.min(0.1, shards.length / 700);
  /** @type {(radius: number, share: number) => number[]} */
  const at = (radius, share) => {
    const angle = (2 * Math.PI * (position + share)) / shards.length;
    return [radius * Math.sin(angle), -radius * Math.cos(angle)];
  };
  /** @type {(radius: number, width: number, kind: string) => Element} */
  const arc = (radius, width, kind) => {
    const bend = `A${radius} ${radius} 0 0 1`;
    const d = `M${at(radius, gap)}${bend} ${at(radius, 0.5)}${bend} ${at(radius, 1 - gap)}`;
    return svg("path", { class: kind, "stroke-width": width, d });
  };
  const followers = (replicas ?? []).filter((node) => node !== leader);
  const [[x, y], [cx, cy]] = [at(176, 0.5), at(208, 0.5)];
  return svg(
    "g",
    dimUnmarked && !markers.has(shard) ? "shard dim" : "shard",
    svg(
      "title",
      {},
      `Shard ${shard}: leader ${leader ?? "none"}, replicas on ${replicas?.join(", ") ?? "no node yet"}`,
    ),
    arc(176, 40, tone(leader)),
    followers.map((node, index) => arc(148 - 11 * index, 7, isUp(node) ? tone(node) : "absent")),
    shards.length <= NUMBERED_MAX && svg("text", { x, y }, shard),
    markers.has(shard) && svg("circle", { cx, cy, r: 5, class: tone(markers.get(shard) ?? null) }),
  );
}
