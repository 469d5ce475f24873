// The topology of a virtual host, and the way that a message would take through it.

/** @import { Explanation, Topology } from "../api.js" */
import { get, path } from "../lib/api.js";
import { h, withValue } from "../lib/dom.js";
import { exchangeName, number, plain, pluralize, reason } from "../lib/format.js";
import { scope, vhosts } from "../lib/session.js";
import { TYPING_MS, View } from "../lib/view.js";
import { destination } from "../parts/bindings.js";
import { field, input, readPairs, select } from "../parts/fields.js";
import { missingExchanges } from "../parts/rules.js";
import { table } from "../parts/table.js";
import { badge, card, code, empty, heading, notice, pairs } from "../parts/widgets.js";
import { Graph, matchesHeaders } from "../topology/graph.js";
import { picture } from "../topology/picture.js";

const BINDING_ROWS_MAX = 15;

/** @typedef {{vhost: string, topology: Topology, trace: Explanation | undefined, missing: string[]}} Data */

/** @extends {View<Data>} */
export class TopologyView extends View {
  /** @type {Set<string>} */
  #unfolded = new Set();

  connectedCallback() {
    // Whoever gets the link has another scope, and maybe another first virtual host.
    this.updateUrl({ vhost: this.query.get("vhost") || (scope.get() ?? vhosts()[0] ?? "") });
    super.connectedCallback();
  }

  async load() {
    const vhost = this.query.get("vhost");
    if (!vhost) throw new Error("You have permissions in no virtual host.");
    const [topology, trace] = await Promise.all([
      get(path`topology/${vhost}`, { name: this.query.get("name") }),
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

  /** @param {string} vhost @returns {Promise<Explanation | undefined>} */
  async #trace(vhost) {
    const exchange = this.query.get("exchange");
    if (!exchange) return undefined;
    const header = Object.entries(readPairs(this.query.get("headers") ?? "")).map(traceable);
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
        card("Why", bindingResults(vhost, trace, this.query.get("name") ?? "")),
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
          { rows: 1, placeholder: "name = value, one a line", spellcheck: "false", oninput },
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

  /** @param {Data} data */
  #picture({ vhost, topology, trace, missing }) {
    const graph = new Graph(topology, trace, this.#unfolded, missing);
    const toggle = (/** @type {string} */ name) => {
      if (!this.#unfolded.delete(name)) this.#unfolded.add(name);
      this.draw();
    };
    const options = {
      vhost,
      availableWidth: this.clientWidth - 4,
      isTraced: !!trace?.steps.length,
      toggle,
    };
    const drawn = graph.boxes.size > 0 && picture([...graph.boxes.values()], options);
    const isCut = drawn && Number(drawn.getAttribute("width")) > this.clientWidth;
    const quiet = topology.exchange_count - topology.exchanges.length;
    const label = "Find names and keys";
    return h(
      "section",
      "card",
      h(
        "header",
        "",
        h("input", {
          type: "search",
          placeholder: label,
          "aria-label": label,
          ...this.#bound("name"),
        }),
        h(
          "span",
          "muted",
          `${number(graph.bindings)} of ${pluralize(topology.binding_count, "binding")} shown`,
          quiet > 0 && `; ${pluralize(quiet, "quieter exchange")} left out`,
        ),
        isCut && badge("Scroll sideways for the rest →", "accent"),
      ),
      drawn ? h("div", "scrolls", drawn) : empty("Nothing to draw."),
      h(
        "footer",
        "muted",
        "Width is traffic, estimated from the rates at both ends. The default exchange and unbound queues are left out.",
      ),
    );
  }
}

/** @param {Topology} topology Its alternate exchanges that are either left out or not there. */
function unlisted({ exchanges }) {
  const listed = new Set(exchanges.map(({ name }) => name));
  return exchanges.flatMap(({ alternate }) => alternate ?? []).filter((name) => !listed.has(name));
}

/**
 * The node reads whole numbers and truth values, and takes all else for a string.
 * @param {[string, unknown]} header
 */
function traceable([name, value]) {
  const text = plain(value);
  if ((typeof value === "string") === /^([+-]?\d+|true|false)$/.test(text))
    throw new Error(`A trace cannot give “${name}” the value ${JSON.stringify(value)}.`);
  return `${name}=${text}`;
}

/** @param {Explanation} trace */
function outcome({ failure, error, unroutable, queues }) {
  if (failure) return notice("warn", "It cannot be traced", failure);
  if (error) return notice("bad", "It would be refused", error);
  if (!queues.length) return notice("warn", "It would reach no queue", unroutable);
  const names = queues
    .slice(0, 8)
    .map(({ name }) => name)
    .join(", ");
  return notice(
    "good",
    `It would reach ${pluralize(queues.length, "queue")}`,
    queues.length > 8 ? `${names}, …` : names,
  );
}

/** @param {string} vhost @param {Explanation} trace @param {string} part */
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
      { title: "Because", cell: (b) => b.why },
    ]),
    all.length > rows.length &&
      h(
        "footer",
        "muted",
        `${pluralize(all.length - rows.length, "more binding")}: find them by name or key above.`,
      ),
  ];
}
