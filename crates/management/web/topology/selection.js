// Chooses the exchanges whose bindings are drawn, so that the diagram's height does not depend on
// the size of the virtual host. The others are collapsed until the user opens them.

/** @import { Step, TopologyExchange } from "../api.js" */

/** Maximum destinations shown for an exchange, before and after the user expands it. */
export const [FOLDED, UNFOLDED] = [6, 40];
/** Maximum rows of the exchanges that the user has not opened. A traced route may take more. */
const [ROWS_MAX, TRACED_ROWS_MAX] = [21, 42];

/**
 * Returns the names of the exchanges to draw, in order, and those that are collapsed. The traced
 * route is included even if the filter would exclude it.
 * @param {Map<string, TopologyExchange>} sources @param {Map<string, Step>} steps
 * @param {Set<string>} opened
 */
export function selectExchanges(sources, steps, opened) {
  const ranked = [...sources.values()].sort(busiestFirst).map(({ name }) => name);
  const all = [...new Set([...steps.keys(), ...ranked])];
  let rows = 0;
  const collapsed = all.filter((name) => {
    const ends = sources.get(name)?.end_count ?? steps.get(name)?.bindings.length;
    rows += Math.min(FOLDED + 1, ends || 1);
    return rows > (steps.has(name) ? TRACED_ROWS_MAX : ROWS_MAX);
  });
  return {
    // Opened exchanges come first, next to the buttons that opened them.
    drawn: [
      ...[...opened].reverse().filter((name) => collapsed.includes(name)),
      ...all.filter((name) => !collapsed.includes(name)),
    ],
    collapsed,
  };
}

/**
 * Compares orders of magnitude, so that exchanges keep their positions while their rates fluctuate.
 * @param {TopologyExchange} a @param {TopologyExchange} b
 */
function busiestFirst(a, b) {
  const magnitude = (/** @type {number} */ value) => Math.ceil(Math.log10(1 + value));
  return (
    magnitude(b.rate) - magnitude(a.rate) ||
    magnitude(b.messages) - magnitude(a.messages) ||
    magnitude(b.end_count) - magnitude(a.end_count) ||
    a.name.localeCompare(b.name, "en", { numeric: true })
  );
}
