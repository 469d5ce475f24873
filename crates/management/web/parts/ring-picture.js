// The shards in a circle: the leader's colour outside, those of the other replicas within.

/** @import { Placement } from "../api.js" */
import { svg } from "../lib/dom.js";

/** More shards than these have no room for their numbers. */
const NUMBERED_MAX = 64;
/** Up to so many have room for numbers that can be read on a phone. */
const ROOMY_MAX = 32;

/**
 * @typedef {object} Scene
 * @property {Placement[]} shards
 * @property {Map<number, string | null>} markers Shards with a dot, and the node whose colour it has.
 * @property {boolean} dimUnmarked
 * @property {(node: string) => boolean} isUp
 * @property {(node: string | null) => string} tone
 * @property {string[]} caption A number and its meaning.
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
    scene.shards.map((placement) => sector(placement, scene)),
    svg("text", { class: "big", y: -10 }, big),
    svg("text", { y: 26 }, small),
  );
}

/** @param {Placement} placement @param {Scene} scene */
function sector({ shard, leader, replicas }, { shards, markers, dimUnmarked, isUp, tone }) {
  const gap = Math.min(0.1, shards.length / 700);
  /** @type {(radius: number, share: number) => number[]} */
  const at = (radius, share) => {
    const angle = (2 * Math.PI * (shard + share)) / shards.length;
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
      `Shard ${shard}: led by ${leader ?? "nobody"}, replicas on ${replicas?.join(", ") ?? "no node yet"}`,
    ),
    arc(176, 40, tone(leader)),
    followers.map((node, index) => arc(148 - 11 * index, 7, isUp(node) ? tone(node) : "absent")),
    shards.length <= NUMBERED_MAX && svg("text", { x, y }, shard),
    markers.has(shard) && svg("circle", { cx, cy, r: 5, class: tone(markers.get(shard) ?? null) }),
  );
}
