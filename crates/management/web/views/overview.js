// The overview: problems, message rates, nodes, the busiest queues and churn.

/** @import { ChartHistory, Member, Overview, Ring, Sums } from "../api.js" */
/** @import { Problem } from "../parts/banners.js" */
import { churnCards } from "../cluster/churn.js";
import { condition, hasStatistics, noStatistics, resources } from "../cluster/nodes.js";
import { get, path, put } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";
import { loadHistory } from "../lib/history.js";
import { has, scope, session } from "../lib/session.js";
import { address, View } from "../lib/view.js";
import { banners } from "../parts/banners.js";
import { openDialog } from "../parts/dialog.js";
import { input } from "../parts/fields.js";
import { Findings, problemOf } from "../parts/findings.js";
import { table, vhostColumn } from "../parts/table.js";
import { CLIENT_RATES, traffic } from "../parts/traffic.js";
import { badge, button, card, heading, link, notice, state } from "../parts/widgets.js";

/**
 * @typedef {object} Data
 * @property {Overview} overview
 * @property {Sums | undefined} totals Those of the selected virtual host.
 * @property {ChartHistory} history
 * @property {Member[]} nodes Empty without the monitoring tag.
 * @property {Ring | undefined} ring
 */

/** @type {Problem} */
const NO_ACCESS = {
  id: "no access",
  tone: "warn",
  title: "You have no access to any virtual host",
  remedy:
    "Ask an administrator to grant you permissions. Until then you cannot see queues or exchanges.",
};

/** @extends {View<Data>} */
export class OverviewView extends View {
  #findings = new Findings(this);

  async load() {
    const vhost = scope.get();
    const [overview, totals, history, nodes, ring] = await Promise.all([
      get("overview"),
      vhost ? get(path`totals/${vhost}`) : undefined,
      loadHistory({ vhost }),
      has("monitoring") ? get("nodes") : [],
      has("monitoring") ? get("ring") : undefined,
    ]);
    this.#findings.reload(vhost);
    return { overview, totals, history, nodes, ring };
  }

  /** @param {Data} data */
  render(data) {
    const { overview, history, nodes, totals } = data;
    const kinds = ["connection", "channel", "exchange", "queue", "consumer"];
    const counts = kinds.map((kind) => badge(pluralize(overview.object_totals[`${kind}s`], kind)));
    const about = `Cluster ${session.cluster_name} · Warren ${overview.product_version}`;
    const sums = totals ?? overview;
    const isWholeCluster = has("monitoring") && !totals;
    return [
      heading(
        "Overview",
        [about, has("administrator") && button("Rename", renameCluster, "chip")],
        totals ? badge(`Messages in ${scope.get()}`) : counts,
        sums.partial && badge("partial", "warn"),
      ),
      h("div", "stack", this.#problems()),
      traffic(
        this,
        CLIENT_RATES,
        { ...sums.queue_totals, message_stats: sums.message_stats },
        history,
        sums,
      ),
      nodes.length > 0 &&
        h(
          "div",
          "columns narrow",
          nodes.map((node) => nodeCard(node, data)),
        ),
      card("Busiest queues", busiest(history)),
      isWholeCluster && churnCards("cluster", overview.churn_rates, history),
    ];
  }

  #problems() {
    const { diagnosis, failure } = this.#findings;
    const all = (diagnosis?.findings ?? []).map(problemOf);
    if (!session.vhosts.length) all.push(NO_ACCESS);
    if (failure)
      all.push({
        id: "failure",
        tone: "warn",
        title: "Failed to check for problems",
        remedy: failure,
      });
    if (!all.length && diagnosis && !diagnosis.partial)
      return notice("good", "No problems detected", "All checks passed.");
    return banners(this, all, !!diagnosis && !diagnosis.partial);
  }
}

function renameCluster() {
  openDialog({
    title: "Rename the cluster",
    verb: "Save",
    body: input("Name", "name", { required: true, value: session.cluster_name }),
    act: ({ name }) => put("cluster-name", { name }),
  });
}

/** @param {Member} node @param {Data} data */
function nodeCard(node, { overview: { listeners = [] }, history, ring }) {
  const body = hasStatistics(node)
    ? resources(node, history.loads[node.name], listeners)
    : noStatistics(node);
  const details = h("a", { href: address("nodes", node.name) }, "Details");
  return card(node.name, body, state(condition(node, ring)), details);
}

/** @param {ChartHistory} history */
function busiest(history) {
  return table(history.busiest, "No queue had messages or traffic in the last sample.", [
    { title: "Queue", cell: (q) => link("queues", q.vhost, q.name) },
    vhostColumn(),
    { title: "Ready", count: (q) => q.ready },
    { title: "Unacked", count: (q) => q.unacked, wide: true },
    { title: "Consumers", count: (q) => q.consumers, wide: true },
    { title: "Incoming", rate: (q) => q.publish },
    { title: "Deliver / get", rate: (q) => q.deliver },
  ]);
}
