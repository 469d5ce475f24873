// One queue: its traffic, rules, replicas, messages, consumers and bindings.

/** @import { Binding, History, Page, Permitted, Queue, Replicas } from "../api.js" */
import { get, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, duration, number, rate } from "../lib/format.js";
import { permitted } from "../lib/session.js";
import { View } from "../lib/view.js";
import { Bindings, namesIn } from "../parts/bindings.js";
import { consumersCard } from "../parts/consumers.js";
import { Messages } from "../parts/messages.js";
import { messageActions, parkedActions, queueActions } from "../parts/queue-actions.js";
import { deadLetters, rulesCard } from "../parts/rules.js";
import { table } from "../parts/table.js";
import { traffic } from "../parts/traffic.js";
import { card, empty, facts, features, heading, notice, pairs, state } from "../parts/widgets.js";

/**
 * @typedef {object} Data
 * @property {Queue} queue
 * @property {History} history
 * @property {Page<Binding>} bindings
 * @property {Permitted} may
 * @property {Replicas | undefined} replicas
 */

/** @extends {View<Data>} */
export class QueueView extends View {
  #bindings = new Bindings(this, "queue");
  #ready = new Messages(this, "messages");
  #parked = new Messages(this, "parked");

  async load() {
    const [vhost, name] = this.names;
    const [queue, history, bindings] = await Promise.all([
      get(path`queues/${vhost}/${name}`),
      get("history", { vhost, queue: name }),
      this.#bindings.load(),
    ]);
    const [may, replicas] = await Promise.all([
      permitted(vhost, [name, "amq.default", ...namesIn(bindings)]),
      queue.members && get(path`queues/quorum/${vhost}/${name}/status`),
    ]);
    return { queue, history, bindings, may, replicas };
  }

  /** @param {Data} data */
  render({ queue, history, bindings, may, replicas }) {
    const reads = may.read.includes(queue.name) && !queue.exclusive;
    const about = [
      `Queue in ${queue.vhost}`,
      features(queue),
      state(queue.paused ? "paused" : queue.state),
    ];
    return [
      heading(queue.name, about, queueActions(queue, may)),
      queue.paused &&
        notice(
          "warn",
          "The queue is paused",
          "It takes messages and delivers none until it is resumed.",
        ),
      traffic(queue, history),
      h(
        "div",
        "columns narrow",
        card("Details", details(queue)),
        rulesCard(queue),
        replicasCard(queue, replicas),
      ),
      reads && this.#ready.card("Messages", messageActions(queue, may)),
      reads &&
        !!queue.messages_parked &&
        this.#parked.card("Parked messages", parkedActions(queue, may)),
      consumersCard(queue.consumer_details ?? []),
      this.#bindings.card("Bindings", bindings, may),
    ];
  }
}

/** @param {Queue} queue */
function details(queue) {
  const ifAny = (/** @type {number | undefined} */ count) => !!count && number(count);
  const rated = (/** @type {string} */ name) => {
    const perSecond = rate(queue.message_stats, name);
    return perSecond > 0 && `${number(perSecond)} a second`;
  };
  return facts({
    "Oldest message": queue.oldest_message_age_ms ? duration(queue.oldest_message_age_ms) : "–",
    Size: bytes(queue.message_bytes),
    Consumers: number(queue.consumers),
    Acknowledged: rated("ack"),
    Redelivered: rated("redeliver"),
    "Dead-lettered": rated("dead_letter"),
    Dropped: rated("drop"),
    Delayed: ifAny(queue.messages_delayed),
    Parked: ifAny(queue.messages_parked),
    "Dead-lettering": ifAny(queue.messages_dead_lettering),
    "Dead letters": deadLetters(queue),
    // A rule shows only the value that won, while a declaration has to repeat them all.
    Arguments: Object.keys(queue.arguments).length > 0 && pairs(queue.arguments),
  });
}

/** @param {Queue} queue @param {Replicas} [status] */
function replicasCard(queue, status) {
  if (!status)
    return card("Replicas", empty(`None: it lives in the memory of ${queue.node ?? "one node"}.`));
  const body = table(status.replicas, "None are placed yet.", [
    { title: "Node", cell: (replica) => replica.node },
    { title: "Role", cell: (replica) => state(replica.state) },
    { title: "Entries behind", count: (replica) => status.lags[replica.node] },
  ]);
  return card("Replicas", body, h("span", "muted", `shard ${status.shard}`));
}
