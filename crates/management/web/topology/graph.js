// The boxes and edges of the topology: folded to a readable size, with a traced message's way in.

/** @import { Destination, Explanation, Source, Step, Topology, BindingMatch } from "../api.js" */
import { exchangeName, number, pluralize } from "../lib/format.js";

/** Ends of a folded exchange, and of an unfolded one. */
const [FOLDED, UNFOLDED] = [6, 40];

/**
 * @typedef {object} Box
 * @property {"exchange" | "queue" | "fold"} kind
 * @property {string} name A fold has that of its exchange.
 * @property {string} label
 * @property {string} note
 * @property {number} rate Publishes to an exchange, or arrivals in a queue.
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
 */

export class Graph {
  /** @type {Map<string, Box>} */
  boxes = new Map();
  /** The bindings that the edges stand for. */
  bindings = 0;

  /**
   * @param {Topology} topology @param {Explanation | undefined} trace @param {Set<string>} unfolded
   * @param {string[]} missing Alternate exchanges that do not exist.
   */
  constructor(topology, trace, unfolded, missing) {
    const steps = new Map(trace?.steps.slice(0, UNFOLDED).map((step) => [step.exchange, step]));
    const sources = new Map(topology.exchanges.map((source) => [source.name, source]));
    const diverting = trace?.steps.map(({ via }) => typeof via !== "string" && via.alternate_of);
    // The traced way comes first, and is drawn even where the filter would leave it out.
    for (const name of new Set([...steps.keys(), ...sources.keys()])) {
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
  }

  /** @param {Box} from @param {Source | undefined} source @param {Step | undefined} step @param {boolean} isUnfolded */
  #addDestinations(from, source, step, isUnfolded) {
    const results = Map.groupBy(
      step?.bindings ?? [],
      (b) => `${b.destination_type} ${b.destination}`,
    );
    const ends = new Map(source?.ends.map((end) => [`${kindOf(end)} ${end.name}`, end]));
    const isHighlighted = (/** @type {string} */ id) =>
      !!results.get(id)?.some(({ matched }) => matched);
    for (const [id, all] of results) {
      if (isHighlighted(id) && !ends.has(id)) ends.set(id, destinationOf(all));
    }
    const ranked = [...ends].sort(
      ([a], [b]) => Number(isHighlighted(b)) - Number(isHighlighted(a)),
    );
    // Traffic chooses the ends and names order them, so that they keep their places as rates change.
    const shown = ranked
      .splice(0, isUnfolded ? UNFOLDED : FOLDED)
      .sort(([a], [b]) => a.localeCompare(b, "en", { numeric: true }));
    const type = (source ?? step)?.type;
    for (const [id, end] of shown) this.#addDestination(from, type, end, results.get(id) ?? []);
    const hidden = Math.max(source?.end_count ?? 0, ends.size) - shown.length;
    if (!hidden && shown.length <= FOLDED) return;
    const fold = this.#box("fold", from.name);
    fold.label = hidden ? `${number(hidden)} more` : "All are shown";
    fold.note = isUnfolded ? (hidden ? "find by name, or fold" : "fold") : "unfold";
    fold.rate = ranked.reduce((sum, [, end]) => sum + (end.rate ?? 0), 0);
    connect(from, fold, { dashed: true, highlighted: ranked.some(([id]) => isHighlighted(id)) });
  }

  /** @param {Box} from @param {string | undefined} type @param {Destination} end @param {BindingMatch[]} results */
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
 * Whether a binding's arguments count, and not its key. A delaying exchange may be of either sort.
 * @param {string | undefined} type @param {BindingMatch} binding
 */
export function matchesHeaders(type, binding) {
  if (type === "x-delayed-message") return Object.keys(binding.arguments).length > 0;
  return type === "headers";
}

/**
 * What an exchange of this type asks of a message on its way to an end.
 * @param {string | undefined} type @param {Destination} end @param {BindingMatch | undefined} result
 */
function condition(type, end, result) {
  if (type === "fanout") return "";
  if (result && !matchesHeaders(type, result)) return result.routing_key;
  const headers = Object.entries(result?.arguments ?? {});
  const text = result
    ? headers.map(([k, v]) => `${k}=${JSON.stringify(v)}`).join(" ")
    : end.keys[0];
  // The default mode of headers would crowd out what tells them apart.
  return text.replace('x-match="all"', "").trim();
}

/** @param {Destination} end */
const kindOf = (end) => (end.is_exchange ? "exchange" : "queue");

/** @param {string | undefined} text @param {number} rate */
const withRate = (text, rate) => `${text}${rate >= 0.05 ? ` · ${number(rate)}/s` : ""}`;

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
