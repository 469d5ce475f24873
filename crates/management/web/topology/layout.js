// Positions the boxes from left to right and estimates the traffic on each edge.
//
// Topologies are mostly trees, so a depth-first walk gives each leaf a row and centres exchanges on
// their children. No edges of that tree cross. A box's column is its longest path from a root.

/** @import { Box, Edge } from "./graph.js" */

const HEIGHT = 42;
const GAP = 10;
/** Vertical space for each incoming edge of a box, enough for its label. */
export const PORT = 20;

/**
 * @typedef {object} Position
 * @property {number} column
 * @property {number} y
 * @property {number} height
 * @property {Box} [parent]
 * @property {number} supply
 * @property {number} demand
 */

export class Layout {
  /** @type {Map<Box, Position>} */
  #positions = new Map();
  /** @type {Box[]} Boxes in topological order, ignoring edges that close a cycle. */
  #order = [];
  height = GAP;

  /** @param {Box[]} boxes */
  constructor(boxes) {
    const ranked = boxes.toSorted(
      (a, b) => Number(b.highlighted) - Number(a.highlighted) || a.name.localeCompare(b.name),
    );
    const roots = ranked.filter((box) => !box.incoming.length);
    // A cycle may not be reachable from any root.
    for (const box of [...roots, ...ranked.filter((box) => box.outgoing.length)]) {
      if (this.#positions.has(box)) continue;
      this.#walk(box);
      this.height += GAP;
    }
    this.#spread();
    const exchanges = boxes.filter(({ kind }) => kind === "exchange");
    this.lastColumn = Math.max(0, ...exchanges.map((box) => this.of(box).column)) + 1;
    for (const box of boxes) {
      if (box.kind !== "exchange") this.of(box).column = this.lastColumn;
    }
  }

  /** @param {Box} box */
  of(box) {
    return /** @type {Position} */ (this.#positions.get(box));
  }

  /**
   * Estimates the message rate of an edge. Nodes count messages per exchange and per queue, not per
   * binding, so this is an upper bound: the lower of the rate into the source and the rate into the
   * queues downstream.
   * @param {Edge} edge
   */
  traffic({ from, to }) {
    return Math.min(this.of(from).supply, this.of(to).demand);
  }

  /** @param {Box} box @param {Box} [parent] */
  #walk(box, parent) {
    const [top, height] = [this.height, Math.max(HEIGHT, box.incoming.length * PORT + 4)];
    const [supply, demand] = box.kind === "exchange" ? [box.rate, 0] : [0, box.rate];
    const position = { column: 0, y: 0, height, parent, supply, demand };
    this.#positions.set(box, position);
    for (const { to } of box.outgoing) {
      if (!this.#positions.has(to)) this.#walk(to, box);
      position.demand += this.of(to).demand;
    }
    this.height = Math.max(this.height, top + height + GAP);
    position.y = (top + this.height - GAP) / 2;
    this.#order.unshift(box);
  }

  #spread() {
    const done = new Set();
    for (const box of this.#order) {
      done.add(box);
      for (const { to } of box.outgoing.filter(({ to }) => !done.has(to))) {
        this.of(to).column = Math.max(this.of(to).column, this.of(box).column + 1);
        this.of(to).supply += this.of(box).supply;
      }
    }
  }
}
