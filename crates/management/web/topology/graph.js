// Builds the boxes and edges of the topology graph. Collapses large exchanges to a readable size
// and highlights the route of a traced message.

/** @import { DeadLetterSource, Destination, Trace, TopologyExchange, Step, Topology, BindingMatch } from "../api.js" */
import { exchangeName, number, pluralize } from "../lib/format.js";
import { FOLDED, selectExchanges, UNFOLDED } from "./selection.js";

/** Maximum queues that a crowded diagram shows only for their dead-letter exchange. */
const CROWDED_STANDALONE_MAX = 3;

/**
 * @typedef {object} Expansion The user's choices, as names of exchanges.
 * @property {Set<string>} opened Drawn although they would be collapsed.
 * @property {Set<string>} unfolded Drawn with more destinations.
 */
/**
 * @typedef {object} Box
 * @property {"exchange" | "queue" | "fold"} kind
 * @property {string} name For a `fold` box (the expand/collapse toggle), the exchange's name.
 * @property {string} label
 * @property {string} note
 * @property {number} rate Incoming messages per second.
 * @property {boolean} highlighted
 * @property {Edge[]} incoming
 * @property {Edge[]} outgoing
 */
/**
 * @typedef {object} Edge
 * @property {Box} from
 * @property {Box} to
 * @property {string} label
 * @property {string} why
 * @property {boolean} highlighted
 * @property {boolean} dashed
 * @property {number} [rate] The measured messages per second of the bindings that the edge stands for.
 * @property {number} [matched] The messages that these bindings have matched.
 * @property {number} [deadLetterRate] Set if the edge carries dead letters. They travel against its
 * direction, from the queue to the exchange, so that all queues can stay in one column.
 */

export class Graph {
  /** @type {Map<string, Box>} */
  boxes = new Map();
  /** Number of bindings that the edges represent. */
  bindings = 0;
  /** Number of queues whose dead-letter route is drawn. */
  deadLetterSources = 0;

  /**
   * @param {Topology} topology @param {Trace | undefined} trace @param {Expansion} expansion
   * @param {string[]} missing Alternate and dead-letter exchanges that do not exist.
   */
  constructor(topology, trace, { opened, unfolded }, missing) {
    const steps = new Map(trace?.steps.slice(0, UNFOLDED).map((step) => [step.exchange, step]));
    const sources = new Map(topology.exchanges.map((source) => [source.name, source]));
    const diverting = trace?.steps.map(
      ({ via }) => typeof via !== "string" && "alternate_of" in via && via.alternate_of,
    );
    const { drawn, collapsed } = selectExchanges(sources, steps, opened);
    this.collapsed = collapsed.map((name) => ({
      name,
      source: sources.get(name),
      isTraced: steps.has(name),
    }));
    for (const name of drawn) {
      const [source, step] = [sources.get(name), steps.get(name)];
      const from = this.#box("exchange", exchangeName(name));
      from.rate = source?.rate ?? 0;
      from.note = withRate((source ?? step)?.type, from.rate);
      from.highlighted ||= !!step;
      this.#addDestinations(from, source, step, unfolded.has(name));
      const alternate = (source ?? step)?.alternate;
      if (!alternate) continue;
      const to = this.#box("exchange", alternate);
      if (missing.includes(alternate)) to.note = "does not exist";
      connect(from, to, {
        label: "alternate",
        dashed: true,
        why: step?.alternate_outcome ?? "",
        highlighted: !!diverting?.includes(name),
      });
    }
    let spareRows = collapsed.length ? CROWDED_STANDALONE_MAX : Infinity;
    for (const source of topology.dead_letters) {
      if (this.boxes.has(`queue ${source.queue}`) || (source.standalone && spareRows-- > 0))
        this.#addDeadLetters(source, missing);
    }
    // An exchange that appears only as a destination must not look like a dead end.
    for (const name of collapsed.filter((name) => !opened.has(name))) {
      const box = this.boxes.get(`exchange ${name}`);
      if (box) box.note = "collapsed";
    }
  }

  /** @param {DeadLetterSource} source @param {string[]} missing */
  #addDeadLetters(source, missing) {
    const { routing_key: key } = source;
    this.deadLetterSources += 1;
    const queue = this.#box("queue", source.queue);
    queue.rate = source.queue_rate;
    queue.note = withRate(pluralize(source.messages, "message"), queue.rate);
    const exchange = this.#box("exchange", exchangeName(source.exchange));
    if (missing.includes(source.exchange)) exchange.note = "does not exist";
    connect(exchange, queue, {
      label: "← dead letters",
      dashed: true,
      why: `Dead letters with ${key === null ? "their original routing key" : `routing key ${key}`}`,
      deadLetterRate: source.rate,
    });
    if (!source.is_direct_to_queue || key === null) return;
    const target = this.#box("queue", key);
    const isBinding = (/** @type {Edge} */ edge) => edge.to === target && !isDeadLetter(edge);
    if (!exchange.outgoing.some(isBinding)) connect(exchange, target, { label: key, why: key });
  }

  /**
   * @param {Box} from
   * @param {TopologyExchange | undefined} source
   * @param {Step | undefined} step
   * @param {boolean} isUnfolded
   */
  #addDestinations(from, source, step, isUnfolded) {
    const results = Map.groupBy(
      step?.bindings ?? [],
      (b) => `${b.destination_type} ${b.destination}`,
    );
    /** @type {Map<string, Destination>} */
    const ends = new Map(source?.ends.map((end) => [`${kindOf(end)} ${end.name}`, end]));
    const isHighlighted = (/** @type {string} */ id) =>
      !!results.get(id)?.some(({ matched }) => matched);
    for (const [id, all] of results) {
      if (isHighlighted(id) && !ends.has(id)) ends.set(id, destinationOf(all));
    }
    const ranked = [...ends].sort(
      ([a], [b]) => Number(isHighlighted(b)) - Number(isHighlighted(a)),
    );
    // Active destinations come first, but by name, so that they stay in position as rates change.
    const isIdle = (/** @type {Destination} */ end) => Number(!end.match_rate && !end.messages);
    const shown = ranked
      .splice(0, isUnfolded ? UNFOLDED : FOLDED)
      .sort(
        ([a, endA], [b, endB]) =>
          isIdle(endA) - isIdle(endB) || a.localeCompare(b, "en", { numeric: true }),
      );
    const type = (source ?? step)?.type;
    for (const [id, end] of shown) this.#addDestination(from, type, end, results.get(id) ?? []);
    const hidden = Math.max(source?.end_count ?? 0, ends.size) - shown.length;
    if (!hidden && shown.length <= FOLDED) return;
    const fold = this.#box("fold", from.name);
    fold.label = hidden ? `${number(hidden)} more` : "All shown";
    fold.note = isUnfolded ? (hidden ? "filter by name, or collapse" : "collapse") : "expand";
    connect(from, fold, {
      dashed: true,
      highlighted: ranked.some(([id]) => isHighlighted(id)),
      rate: ranked.reduce((sum, [, end]) => sum + (end.match_rate ?? 0), 0),
    });
  }

  /**
   * @param {Box} from
   * @param {string | undefined} type
   * @param {Destination} end
   * @param {BindingMatch[]} results
   */
  #addDestination(from, type, end, results) {
    const to = this.#box(kindOf(end), end.name);
    if (!end.is_exchange && end.messages !== undefined) {
      to.rate = end.rate ?? 0;
      to.note = withRate(pluralize(end.messages, "message"), to.rate);
    }
    const match = results.find(({ matched }) => matched);
    const label =
      condition(type, end, match ?? results[0]) + (end.bindings > 1 ? ` +${end.bindings - 1}` : "");
    connect(from, to, {
      label,
      highlighted: !!match,
      rate: end.match_rate,
      matched: end.matched ?? undefined,
      why: (match ?? results[0])?.why ?? end.keys.join(", "),
    });
    // The default exchange's bindings are implicit.
    if (from.name !== exchangeName("")) this.bindings += end.bindings;
  }

  /** @param {Box["kind"]} kind @param {string} name */
  #box(kind, name) {
    const id = `${kind} ${name}`;
    const box = this.boxes.get(id) ?? {
      kind,
      name,
      label: name,
      note: kind,
      rate: 0,
      highlighted: false,
      incoming: [],
      outgoing: [],
    };
    this.boxes.set(id, box);
    return box;
  }
}

/**
 * Whether a binding matches on its arguments instead of its routing key. A delayed-message exchange
 * can do either.
 * @param {string | undefined} type @param {BindingMatch} binding
 */
export function matchesHeaders(type, binding) {
  if (type === "x-delayed-message") return Object.keys(binding.arguments).length > 0;
  return type === "headers";
}

/** The exchange types that ignore binding keys. */
const KEYLESS_TYPES = new Set([
  "fanout",
  "x-local-random",
  "x-modulus-hash",
  "x-random",
  "x-recent-history",
]);

/**
 * Returns the edge label: the routing key or headers that a message needs to reach the destination.
 * @param {string | undefined} type @param {Destination} end
 * @param {BindingMatch | undefined} result
 */
function condition(type, end, result) {
  if (KEYLESS_TYPES.has(type ?? "")) return "";
  if (result && !matchesHeaders(type, result)) return result.routing_key;
  const headers = Object.entries(result?.arguments ?? {});
  const text = result
    ? headers.map(([k, v]) => `${k}=${JSON.stringify(v)}`).join(" ")
    : end.keys[0];
  // Omit the default `x-match`, which would crowd out the headers that distinguish the bindings.
  return text.replace('x-match="all"', "").trim();
}

/** @param {Edge} edge */
export const isDeadLetter = (edge) => edge.deadLetterRate !== undefined;

/** @param {Destination} end */
const kindOf = (end) => (end.is_exchange ? "exchange" : "queue");

/** @param {string | undefined} text @param {number} rate */
export const withRate = (text, rate) => `${text}${rate >= 0.05 ? ` · ${number(rate)}/s` : ""}`;

/** @param {BindingMatch[]} results @returns {Destination} */
function destinationOf(results) {
  const [{ destination, destination_type, routing_key }] = results;
  return {
    name: destination,
    is_exchange: destination_type === "exchange",
    bindings: results.length,
    keys: [routing_key],
  };
}

/** @param {Box} from @param {Box} to @param {Partial<Edge>} style */
function connect(from, to, style) {
  const edge = { from, to, label: "", why: "", highlighted: false, dashed: false, ...style };
  from.outgoing.push(edge);
  to.incoming.push(edge);
  to.highlighted ||= edge.highlighted;
}
