// The topology graph of a virtual host, with a trace of how a message would be routed.

/** @import { Trace, Topology } from "../api.js" */
/** @import { Expansion } from "../topology/graph.js" */
import { get, path } from "../lib/api.js";
import { h, withValue } from "../lib/dom.js";
import { bytes, exchangeName, number, pluralize, reason } from "../lib/format.js";
import { scope, vhosts } from "../lib/session.js";
import { TYPING_MS, View } from "../lib/view.js";
import { destination } from "../parts/bindings.js";
import { observedPeriod } from "../parts/exchange-keys.js";
import { field, input, readHeaders, select } from "../parts/fields.js";
import { missingExchanges } from "../parts/queue-settings.js";
import { table } from "../parts/table.js";
import { badge, card, code, empty, heading, notice, pairs } from "../parts/widgets.js";
import { collapsedExchanges } from "../topology/collapsed.js";
import { picture } from "../topology/diagram.js";
import { EXCHANGE_TYPES } from "../topology/exchange-types.js";
import { Graph, matchesHeaders } from "../topology/graph.js";

const BINDING_ROWS_MAX = 15;

/**
 * @typedef {object} Data
 * @property {string} vhost
 * @property {Topology} topology
 * @property {Trace | undefined} trace
 * @property {string[]} missing
 */

/** @extends {View<Data>} */
export class TopologyView extends View {
  /** @type {Expansion} */
  #expansion = { opened: new Set(), unfolded: new Set() };

  connectedCallback() {
    // Put the virtual host in the URL: another user who opens the link may have a different
    // selection or default.
    this.updateUrl({ vhost: this.query.get("vhost") || (scope.get() ?? vhosts()[0] ?? "") });
    super.connectedCallback();
  }

  async load() {
    const vhost = this.query.get("vhost");
    if (!vhost) throw new Error("You have no access to any virtual host.");
    const { name, type, active } = Object.fromEntries(this.query);
    const [topology, trace] = await Promise.all([
      get(path`topology/${vhost}`, { name, type, active }),
      this.#trace(vhost).catch((error) => ({
        failure: reason(error),
        error: null,
        unroutable: null,
        queues: [],
        steps: [],
      })),
    ]);
    return { vhost, topology, trace, missing: await missingExchanges(vhost, unlisted(topology)) };
  }

  /** @param {string} vhost @returns {Promise<Trace | undefined>} */
  async #trace(vhost) {
    const exchange = this.query.get("exchange");
    if (!exchange) return undefined;
    const headers = Object.entries(readHeaders(this.query.get("headers") ?? ""));
    const header = headers.map(([name, value]) => `${name}=${JSON.stringify(value)}`);
    return get("routing/explain", { vhost, exchange, header, routing_key: this.query.get("key") });
  }

  /** @param {Data} data */
  render(data) {
    const { vhost, topology, trace } = data;
    const onchange = withValue((vhost) => this.setQuery({ vhost }));
    return [
      heading(
        "Topology",
        `Exchanges, bindings and queues of ${vhost}`,
        vhosts().length > 1 &&
          vhost !== scope.get() &&
          select("Virtual host", "vhost", vhosts(), vhost, { onchange }),
      ),
      card(
        "Trace a message",
        h("div", "stack padded", this.#form(topology), trace && outcome(trace)),
        h("span", "muted", "Nothing is published"),
      ),
      this.#picture(data),
      !!trace?.steps.length &&
        card("Binding matches", bindingResults(vhost, trace, this.query.get("name") ?? "")),
    ];
  }

  /** @param {string} name */
  #bound(name) {
    const oninput = withValue((value) => this.setQuery({ [name]: value }, TYPING_MS));
    return { value: this.query.get(name), oninput };
  }

  /** @param {Topology} topology */
  #form({ exchanges }) {
    const names = [...exchanges.map(({ name }) => name).sort(), exchangeName("")];
    const { value, oninput } = this.#bound("headers");
    return h(
      "div",
      "beside",
      input("Exchange", "exchange", {
        ...this.#bound("exchange"),
        list: "exchanges",
        placeholder: "Choose one",
      }),
      input("Routing key", "key", this.#bound("key")),
      field(
        "Headers",
        h(
          "textarea",
          { rows: 1, placeholder: "name = value, one per line", spellcheck: "false", oninput },
          value,
        ),
      ),
      h(
        "datalist",
        { id: "exchanges" },
        names.map((value) => h("option", { value })),
      ),
    );
  }

  #filters() {
    const label = "Filter by name or key";
    const onchange = withValue((type) => this.setQuery({ type }));
    const toggle = () => this.setQuery({ active: this.query.has("active") ? "" : "true" });
    return h(
      "div",
      "toolbar",
      h("input", {
        type: "search",
        placeholder: label,
        "aria-label": label,
        ...this.#bound("name"),
      }),
      select("Type", "type", [["", "All"], ...EXCHANGE_TYPES], this.query.get("type"), {
        onchange,
      }),
      h(
        "label",
        "check",
        h("input", { type: "checkbox", checked: this.query.has("active"), onchange: toggle }),
        "Only with traffic or messages",
      ),
    );
  }

  /** @param {Data} data */
  #picture({ vhost, topology, trace, missing }) {
    const graph = new Graph(topology, trace, this.#expansion, missing);
    const { opened, unfolded } = this.#expansion;
    const toggleIn = (/** @type {Set<string>} */ names) => (/** @type {string} */ name) => {
      if (!names.delete(name)) names.add(name);
      this.draw();
    };
    const options = {
      vhost,
      availableWidth: this.clientWidth - 4,
      isTraced: !!trace?.steps.length,
      toggle: toggleIn(unfolded),
    };
    const drawn = graph.boxes.size > 0 && picture([...graph.boxes.values()], options);
    const isCut = drawn && Number(drawn.getAttribute("width")) > this.clientWidth;
    const quiet = topology.exchange_count - topology.exchanges.length;
    const omitted = topology.dead_letter_count - graph.deadLetterSources;
    return h(
      "section",
      "card",
      h(
        "header",
        "",
        this.#filters(),
        h(
          "span",
          "muted",
          `${number(graph.bindings)} of ${pluralize(topology.binding_count, "binding")} shown`,
          quiet > 0 && `; ${pluralize(quiet, "less active exchange")} hidden`,
          omitted > 0 && `; ${pluralize(omitted, "queue")} with a dead-letter exchange hidden`,
        ),
        isCut && badge("Scroll sideways for the rest →", "accent"),
      ),
      collapsedExchanges(graph.collapsed, opened, toggleIn(opened)),
      drawn ? h("div", "scrolls", drawn) : empty("No bindings to show."),
      h(
        "footer",
        "muted",
        `${observedPeriod(topology.observation)}. `,
        "Line width shows the messages that bindings match, and dotted bindings have matched none. The width of a line to an alternate exchange is an estimate. Red lines lead from a queue to its dead-letter exchange. The default exchange and unbound queues are shown only as part of such a route.",
      ),
    );
  }
}

/**
 * Returns the alternate and dead-letter exchanges that the response omits. They are either hidden
 * or do not exist.
 * @param {Topology} topology
 */
function unlisted({ exchanges, dead_letters }) {
  const listed = new Set(exchanges.map(({ name }) => name));
  const named = [
    ...exchanges.flatMap(({ alternate }) => alternate ?? []),
    ...dead_letters.map(({ exchange }) => exchange),
  ];
  return named.filter((name) => !listed.has(name));
}

/** @param {Trace} trace */
function outcome({ failure, error, unroutable, queues, steps }) {
  if (failure) return notice("warn", "Failed to trace the message", failure);
  if (error) return notice("bad", "The message would be refused", error);
  const remembered = steps.some((step) => step.remembers) ? ", and kept for later bindings" : "";
  if (!queues.length)
    return notice("warn", `The message would be unroutable${remembered}`, unroutable);
  const closed = queues.find((queue) => queue.full && !queue.room_bytes);
  const full = closed ?? queues.find((queue) => queue.full);
  if (full) {
    const rejected = full.room_bytes ? `bodies larger than ${bytes(full.room_bytes)}` : "publishes";
    const cause = `Queue “${full.name}” is full (${full.full}), and rejects ${rejected}.`;
    return notice("bad", `The publisher ${closed ? "would" : "may"} get a nack`, cause);
  }
  const [tightest] = queues
    .flatMap(({ name, room_bytes: room }) => (room === undefined ? [] : { name, room }))
    .sort((a, b) => a.room - b.room);
  const reached = pluralize(queues.length, "queue");
  const names = queues
    .slice(0, 8)
    .map(({ name }) => name)
    .join(", ");
  return notice(
    tightest ? "accent" : "good",
    steps.some((step) => step.random)
      ? `The message could reach ${reached}, depending on a random choice`
      : `The message would reach ${reached}`,
    [
      queues.length > 8 ? `${names}, …` : names,
      tightest &&
        `\nQueue “${tightest.name}” has room for ${bytes(tightest.room)}, and rejects a larger body.`,
    ],
  );
}

/** @param {string} vhost @param {Trace} trace @param {string} part */
function bindingResults(vhost, { steps }, part) {
  const fits = (/** @type {string} */ text) => text.toLowerCase().includes(part.toLowerCase());
  const all = steps.flatMap(({ exchange, type, bindings }) =>
    bindings.map((b) => ({ exchange, type, ...b })),
  );
  const rows = all
    .filter((b) => b.matched || [b.exchange, b.destination, b.routing_key].some(fits))
    .sort((a, b) => Number(b.matched) - Number(a.matched))
    .slice(0, BINDING_ROWS_MAX);
  return [
    table(rows, "No bindings.", [
      { title: "Exchange", cell: (b) => exchangeName(b.exchange), wide: true },
      { title: "To", cell: (b) => destination(vhost, b) },
      {
        title: "Binding",
        cell: (b) => (matchesHeaders(b.type, b) ? pairs(b.arguments) : code(b.routing_key)),
      },
      {
        title: "Matches",
        cell: (b) => h("span", b.matched ? "state good" : "state", b.matched ? "yes" : "no"),
      },
      { title: "Reason", cell: (b) => b.why },
    ]),
    all.length > rows.length &&
      h(
        "footer",
        "muted",
        `${pluralize(all.length - rows.length, "more binding")}: filter by name or key above.`,
      ),
  ];
}
