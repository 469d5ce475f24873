// Renders the topology graph as SVG.

/** @import { Box, Edge } from "./graph.js" */
import { svg } from "../lib/dom.js";
import { number, pluralize, shortened } from "../lib/format.js";
import { address } from "../lib/view.js";
import { isDeadLetter } from "./graph.js";
import { Layout, PORT } from "./layout.js";

const MARGIN = 20;
const [EXCHANGE_WIDTH, QUEUE_WIDTH] = [160, 210];
const COLUMN_MIN = 370;
/** Length of the straight final segment of an edge, which carries the label. */
const KEY_WIDTH = 125;
const STROKE_MAX = 14;
/** Dead letters enter an exchange below the point where its bindings leave it. */
const DEAD_LETTER_OFFSET = 14;

/**
 * @typedef {object} PictureOptions
 * @property {string} vhost
 * @property {number} availableWidth A picture wider than this scrolls.
 * @property {boolean} isTraced
 * @property {(exchange: string) => void} toggle
 */

/** @param {Box[]} boxes @param {PictureOptions} options */
export function picture(boxes, options) {
  const layout = new Layout(boxes);
  const fixed = 2 * MARGIN + QUEUE_WIDTH;
  const step = Math.max(COLUMN_MIN, (options.availableWidth - fixed) / layout.lastColumn);
  const left = (/** @type {Box} */ box) => MARGIN + layout.of(box).column * step;
  const edges = boxes
    .flatMap((box) => box.outgoing)
    .sort((a, b) => Number(a.highlighted) - Number(b.highlighted));
  const busiest = Math.max(1, ...edges.map((edge) => layout.traffic(edge)));
  const drawn = edges.map((edge) => {
    const [x, y] = [left(edge.to), port(edge, layout)];
    const offset = isDeadLetter(edge) ? DEAD_LETTER_OFFSET : 0;
    const start = [left(edge.from) + EXCHANGE_WIDTH + offset / 2, layout.of(edge.from).y + offset];
    // A box's row is empty to the right of its parent, so the edge can join the row there.
    const parent = layout.of(edge.to).parent ?? edge.from;
    const bendX = Math.max(left(edge.from), left(parent)) + step - KEY_WIDTH;
    const d = x > start[0] ? forward(start, bendX, [x, y]) : backward(start, [x, y]);
    return edgeShape(edge, d, start, [x, y], layout.traffic(edge) / busiest);
  });
  return svg(
    "svg",
    {
      class: options.isTraced ? "topology traced" : "topology",
      width: fixed + step * layout.lastColumn,
      height: layout.height,
    },
    svg("g", {}, drawn),
    svg(
      "g",
      {},
      boxes.map((box) => boxShape(box, left(box), layout, options)),
    ),
  );
}

/**
 * Returns the y coordinate at which an edge enters its box. Edges are ordered by source position.
 * @param {Edge} edge @param {Layout} layout
 */
function port(edge, layout) {
  const all = edge.to.incoming.toSorted((a, b) => layout.of(a.from).y - layout.of(b.from).y);
  return layout.of(edge.to).y + (all.indexOf(edge) - (all.length - 1) / 2) * PORT;
}

/** @param {number[]} start @param {number} bendX @param {number[]} end */
function forward([x0, y0], bendX, [x, y]) {
  const middle = (x0 + bendX) / 2;
  return `M${x0} ${y0}C${middle} ${y0} ${middle} ${y} ${bendX} ${y}H${x}`;
}

/**
 * Returns the path of an edge that closes a cycle. It runs below both boxes.
 * @param {number[]} start @param {number[]} end
 */
function backward([x0, y0], [x, y]) {
  const below = Math.max(y0, y) + 36;
  return `M${x0} ${y0}C${x0 + 20} ${y0} ${x0 + 20} ${below} ${x0} ${below}H${x}C${x - 20} ${below} ${x - 20} ${y} ${x} ${y}`;
}

/**
 * @param {Edge} edge @param {string} d @param {number[]} start @param {number[]} end
 * @param {number} share
 */
function edgeShape(edge, d, [x0, y0], [x, y], share) {
  const { label, why, highlighted, dashed, matched, rate = 0 } = edge;
  const isDead = isDeadLetter(edge);
  const [from, to] = isDead ? [edge.to, edge.from] : [edge.from, edge.to];
  const classes = [
    "edge",
    highlighted && "lit",
    dashed && "dashed",
    isDead && "dead-letter",
    share > 0 && "flowing",
    matched === 0 && "unmatched",
  ];
  const key = shortened(label, 16);
  const width = [...key].length * 6.7 + 10;
  const count = matched === undefined ? "" : `\nMatched ${pluralize(matched, "message")}`;
  return svg(
    "g",
    classes.filter(Boolean).join(" "),
    svg("title", {}, `${from.label} → ${to.label}\n${why}${count}`),
    svg("path", { d, "stroke-width": (highlighted ? 2.5 : 1.5) + STROKE_MAX * share }),
    isDead && svg("polygon", { points: `${x0 - 10},${y0} ${x0},${y0 - 5} ${x0},${y0 + 5}` }),
    key &&
      x > KEY_WIDTH && [
        svg("rect", { x: x - 8 - width, y: y - 9, width, height: 18, rx: 5 }),
        svg("text", { x: x - 8 - width / 2, y: y + 4 }, key),
      ],
    rate >= 0.05 &&
      x > KEY_WIDTH &&
      svg("text", { x: x - 12 - (key ? width : 0), y: y + 4, class: "rate" }, `${number(rate)}/s`),
  );
}

/** @param {Box} box @param {number} x @param {Layout} layout @param {PictureOptions} options */
function boxShape(box, x, layout, { vhost, toggle }) {
  const { y, height } = layout.of(box);
  const isExchange = box.kind === "exchange";
  const onclick = (/** @type {MouseEvent} */ event) => {
    event.preventDefault();
    toggle(box.name);
    // The redraw reused this element for another box, so move the focus back to the toggle. Scroll
    // to it only for keyboard users.
    const fold = document.querySelector(`[data-folds="${CSS.escape(box.name)}"]`);
    if (fold instanceof SVGElement) fold.focus({ preventScroll: event.detail > 0 });
  };
  const action =
    box.kind === "fold"
      ? { href: location.hash, onclick, "data-folds": box.name }
      : { href: address(`${box.kind}s`, vhost, box.name) };
  return svg(
    "a",
    { class: `box ${box.kind} ${box.highlighted ? "lit" : ""}`, ...action },
    svg("title", {}, box.label),
    svg("rect", {
      x,
      y: y - height / 2,
      width: isExchange ? EXCHANGE_WIDTH : QUEUE_WIDTH,
      height,
      rx: isExchange ? 21 : 6,
    }),
    svg("text", { x: x + 16, y: y - 2 }, shortened(box.label, isExchange ? 18 : 24)),
    svg("text", { x: x + 16, y: y + 13, class: "note" }, box.note),
  );
}
