// Positions the boxes from left to right and finds the traffic on each edge.
//
// Topologies are mostly trees, so a depth-first walk gives each leaf a row and centres exchanges on
// their children. No edges of that tree cross. A box's column is its longest path from a root.

/** @import { Box, Edge } from "./graph.js" */
import { isDeadLetter } from "./graph.js";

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
 */

export class Layout {
  /** @type {Map<Box, Position>} */
  #positions = new Map();
  /** @type {Box[]} Boxes in topological order, ignoring edges that close a cycle. */
  #order = [];
  height = GAP;

  /** @param {Box[]} boxes The boxes, with those first that belong at the top. */
  constructor(boxes) {
    const roots = boxes.filter((box) => !box.incoming.length);
    // A cycle may not be reachable from any root.
    for (const box of [...roots, ...boxes.filter((box) => box.outgoing.length)]) {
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
   * Returns the message rate of an edge. An edge to an alternate exchange or from the default exchange
   * has no bindings to count, and gets an upper bound: the lower of the rates into its two ends.
   * @param {Edge} edge
   */
  traffic({ from, to, rate, deadLetterRate }) {
    return rate ?? deadLetterRate ?? Math.min(from.rate, to.rate);
  }

  /** @param {Box} box @param {Box} [parent] */
  #walk(box, parent) {
    const [top, height] = [this.height, Math.max(HEIGHT, box.incoming.length * PORT + 4)];
    const position = { column: 0, y: 0, height, parent };
    this.#positions.set(box, position);
    for (const edge of box.outgoing) {
      // A queue belongs next to the exchange that feeds it, if it has one.
      const isPlacedElsewhere = isDeadLetter(edge) && !edge.to.incoming.every(isDeadLetter);
      if (!isPlacedElsewhere && !this.#positions.has(edge.to)) this.#walk(edge.to, box);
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
      }
    }
  }
}
