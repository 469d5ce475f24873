// The ring view: shard leaders, moves in progress, and a simulation of the moves that the loss or
// return of a node would cause.

import { rebalanceButton } from "../cluster/node-actions.js";
import { ringPicture } from "../cluster/ring-diagram.js";
import { movesTable, shardsCard } from "../cluster/shards.js";
/** @import { Move, Placement, Ring, WhatIf } from "../api.js" */
/** @import { Scene } from "../cluster/ring-diagram.js" */
import { get, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number, pluralize } from "../lib/format.js";
import { effectivePlacements, leaderlessCount } from "../lib/shards.js";
import { View } from "../lib/view.js";
import { table } from "../parts/table.js";
import { badge, button, card, heading, notice } from "../parts/widgets.js";

const COLOURS = 7;

/** @extends {View<[Ring, WhatIf | undefined]>} */
export class RingView extends View {
  periodMs = 2000;

  async load() {
    const node = this.query.get("if");
    return Promise.all([
      get("ring", { queues: true }),
      node ? get(path`ring/what-if/${node}`) : undefined,
    ]);
  }

  /** @param {[Ring, WhatIf | undefined]} data */
  render([ring, whatIf]) {
    const members = ring.members.toSorted((a, b) => a.name.localeCompare(b.name));
    const isUp = (/** @type {string | null} */ node) =>
      members.some(({ name, up }) => up && name === node);
    const now = effectivePlacements(ring);
    const moves = whatIf ? movesOf(now, whatIf) : ring.moves;
    /** @type {Scene} */
    const scene = {
      shards: whatIf ? now.map((p) => ({ ...p, leader: whatIf.leaders[p.shard] })) : now,
      markers: new Map(moves.map(({ shard, from, to }) => [shard, whatIf ? from : (to ?? from)])),
      dimUnmarked: !!whatIf,
      isUp: (node) => isUp(node) !== (node === whatIf?.node),
      tone: (node) =>
        node ? `node-${members.findIndex(({ name }) => name === node) % COLOURS}` : "bad",
      caption: whatIf
        ? [number(moves.length), `of ${now.length} would change`]
        : [number(now.length), "shards"],
    };
    const legend = `The wide band is the leader and the thin bands are its followers. A dot marks ${whatIf ? "the current leader" : "a move"}.`;
    return [
      heading(
        "Ring",
        "Each durable queue belongs to a shard and is served by that shard's leader.",
        rebalanceButton(),
      ),
      leaderlessCount(ring) > 0 && leaderlessNotice(leaderlessCount(ring)),
      h(
        "div",
        "columns top",
        card(whatIf ? `After the ${whatIf.event} of ${whatIf.node}` : "Current placement", [
          ringPicture(scene),
          h("footer", "muted", legend),
        ]),
        h(
          "div",
          "stack",
          card("Nodes", this.#nodes(members, now, scene)),
          whatIf && impactNotice(whatIf),
          card(whatIf ? "Expected moves" : "Moves in progress", movesTable(moves)),
        ),
      ),
      shardsCard(this, ring),
    ];
  }

  /** @param {Ring["members"]} members @param {Placement[]} now @param {Scene} scene */
  #nodes(members, now, { shards, tone }) {
    const led = (/** @type {string} */ name) =>
      new Set([now, shards].map((all) => all.filter((p) => p.leader === name).length));
    return table(members, "No members yet.", [
      {
        title: "Node",
        cell: ({ name, up, zone, weight }) =>
          h(
            "span",
            "row",
            h("span", `state ${tone(name)}`, name),
            !!zone && badge(`zone ${zone}`),
            weight !== 1 && badge(`weight ${weight}`),
            !up && badge("down", "bad"),
          ),
      },
      { title: "Leaders", cell: ({ name }) => [...led(name)].join(" → "), end: true },
      {
        title: "Replicas",
        count: ({ name }) => now.filter((p) => p.replicas?.includes(name)).length,
        wide: true,
      },
      {
        title: "",
        cell: ({ name, up }) =>
          name === this.query.get("if")
            ? button("End simulation", () => this.setQuery({ if: "" }))
            : button(up ? "Simulate loss" : "Simulate return", () => this.setQuery({ if: name })),
        end: true,
      },
    ]);
  }
}

/** @param {Placement[]} now @param {WhatIf} whatIf @returns {Move[]} */
function movesOf(now, { leaders }) {
  /** @type {Move[]} */
  const all = now.map(({ shard, leader }) => ({
    shard,
    what: "leadership",
    from: leader,
    to: leaders[shard],
  }));
  return all.filter(({ from, to }) => from !== to);
}

/** @param {number} shards */
function leaderlessNotice(shards) {
  return notice(
    "bad",
    `${pluralize(shards, "shard")} without a leader`,
    "Queues in these shards cannot accept or deliver messages. If this persists, start the nodes that are down: a shard needs a majority of its replicas.",
  );
}

/** @param {WhatIf} whatIf */
function impactNotice({ event, leaders, cluster_has_majority, queues_lost, connections_lost }) {
  if (!cluster_has_majority)
    return notice(
      "bad",
      "The cluster would be unavailable",
      "It would not have a majority of its nodes running.",
    );
  const lost = leaders.filter((leader) => !leader).length;
  const cost =
    event === "return"
      ? "Shards move back to the node as it catches up."
      : `${pluralize(connections_lost, "connection")} would be closed, and ${pluralize(queues_lost, "queue")} in its memory would be lost.`;
  if (lost) return notice("bad", `${pluralize(lost, "shard")} would have no quorum`, cost);
  return notice(queues_lost ? "warn" : "good", "All durable queues would be available", cost);
}
