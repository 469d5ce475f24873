// The queue detail view: message rates, settings, replicas, messages, consumers and bindings.

/** @import { BindingRow, BlockedGroup, ChartHistory, Page, AllowedNames, Queue, QuorumStatus, RunningStream, UnackedMessage } from "../api.js" */
import { get, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, duration, number, percent, rate } from "../lib/format.js";
import { loadHistory } from "../lib/history.js";
import { permitted } from "../lib/session.js";
import { View } from "../lib/view.js";
import { singleMessageActions } from "../messages/actions.js";
import { DelayedMessages } from "../messages/delayed.js";
import { groupsCard, loadGroups } from "../messages/groups.js";
import { Messages } from "../messages/head.js";
import { StreamBrowser } from "../messages/stream-browser.js";
import { loadUnacked, unackedCard } from "../messages/unacked.js";
import { previousArguments } from "../parts/arguments.js";
import { Bindings, namesIn } from "../parts/bindings.js";
import { consumersCard } from "../parts/consumers.js";
import { Findings } from "../parts/findings.js";
import {
  matchActions,
  messageActions,
  parkedActions,
  queueActions,
} from "../parts/queue-actions.js";
import {
  deadLetterSetting,
  deadLetters,
  deliveryRate,
  missingExchanges,
  settingsCard,
} from "../parts/queue-settings.js";
import { queueState } from "../parts/queue-state.js";
import { ObjectHistory } from "../parts/routing-history.js";
import { streamCards } from "../parts/stream.js";
import { table } from "../parts/table.js";
import { QUEUE_RATES, traffic } from "../parts/traffic.js";
import {
  badge,
  card,
  empty,
  facts,
  features,
  heading,
  noPermissionNotice,
  notice,
  pairs,
  state,
} from "../parts/widgets.js";

/**
 * @typedef {object} Data
 * @property {Queue} queue
 * @property {ChartHistory} history
 * @property {Page<BindingRow>} bindings
 * @property {AllowedNames} allowed
 * @property {QuorumStatus | undefined} replicas
 * @property {RunningStream | undefined} stream
 * @property {BlockedGroup[] | string | false} groups False if it has none that the user may read.
 * @property {UnackedMessage[] | string | false} unacked False for a stream, or if the user may not read.
 * @property {string[]} missing Its dead-letter exchange, if that does not exist.
 */

/** @extends {View<Data>} */
export class QueueView extends View {
  #bindings = new Bindings(this, "queue");
  #ready = new Messages(this, "messages");
  #parked = new Messages(this, "parked");
  #delayed = new DelayedMessages(this);
  #stream = new StreamBrowser(this);
  #findings = new Findings(this);
  #changes = new ObjectHistory(this, "queue");

  #reloadMessages = () => {
    this.#ready.reload();
    this.#parked.reload();
    this.#delayed.reload();
  };

  connectedCallback() {
    addEventListener("warren-change", this.#reloadMessages);
    super.connectedCallback();
  }

  disconnectedCallback() {
    removeEventListener("warren-change", this.#reloadMessages);
    this.#ready.clear();
    this.#stream.stop();
    super.disconnectedCallback();
  }

  async load() {
    const [vhost, name] = this.names;
    this.#findings.reload(vhost);
    this.#changes.reload();
    const [queue, history, bindings] = await Promise.all([
      get(path`queues/${vhost}/${name}`),
      loadHistory({ vhost, queue: name }),
      this.#bindings.load(),
    ]);
    const [allowed, replicas, missing, stream] = await Promise.all([
      permitted(vhost, [name, "amq.default", ...namesIn(bindings)]),
      queue.members && get(path`queues/quorum/${vhost}/${name}/status`),
      missingExchanges(vhost, [deadLetterSetting(queue, "exchange")]),
      queue.type === "stream" ? get(path`streams/${vhost}/${name}`) : undefined,
    ]);
    // Clear the cards that are now hidden, so that they cannot reappear with stale messages.
    if (!queue.messages_parked) this.#parked.clear();
    if (!queue.messages_delayed) this.#delayed.clear();
    if (!stream || !allowed.read.includes(name)) this.#stream.stop();
    const isGrouped = queue.groups_blocked !== undefined;
    const [groups, unacked] = await Promise.all([
      isGrouped && isReadable(queue, allowed) && loadGroups(queue),
      // This list reads no message, so an exclusive queue has it too.
      !stream && allowed.read.includes(name) && loadUnacked(queue),
    ]);
    return { groups, unacked, queue, history, bindings, allowed, replicas, missing, stream };
  }

  /** @param {Data} data */
  render({ groups, unacked, queue, history, bindings, allowed, replicas, missing, stream }) {
    const reads = isReadable(queue, allowed);
    const about = [
      `Queue in ${queue.vhost}`,
      badge(queue.type),
      features(queue),
      queueState(queue),
    ];
    return [
      heading(queue.name, about, queueActions(queue, allowed)),
      noPermissionNotice(queue, "queue", allowed),
      queue.state === "restoring" &&
        notice(
          "warn",
          "The queue is being restored from a backup",
          "It refuses publishes and delivers nothing until all queues of the restore are loaded.",
        ),
      queue.paused &&
        notice(
          "warn",
          "The queue is paused",
          "It accepts messages but does not deliver any until it is resumed.",
        ),
      queue.throttled &&
        notice(
          "accent",
          "The queue is throttled",
          `Messages wait for its delivery rate of ${deliveryRate(queue)}.`,
        ),
      this.#findings.about({ vhost: queue.vhost, queue: queue.name }),
      traffic(this, QUEUE_RATES, queue, history),
      h(
        "div",
        "columns narrow",
        card("Details", details(queue, missing)),
        settingsCard(queue),
        replicasCard(queue, replicas),
      ),
      stream && reads && this.#stream.card(stream.first_offset),
      stream && streamCards(stream, allowed),
      !stream &&
        reads &&
        this.#ready.card(
          "Messages",
          messageActions(queue, allowed),
          (message) => singleMessageActions(queue, allowed, message),
          (selection) => matchActions(queue, allowed, selection),
        ),
      !reads && unreadableCard(queue),
      reads && !!queue.messages_delayed && this.#delayed.card(queue),
      reads &&
        !!queue.messages_parked &&
        this.#parked.card("Parked messages", parkedActions(queue, allowed)),
      unacked !== false && unackedCard(queue, unacked),
      groups !== false && groupsCard(queue, groups),
      consumersCard(queue.consumer_details ?? []),
      this.#bindings.card("Bindings", bindings, allowed),
      this.#changes.card(),
    ];
  }

  renderMissing() {
    return this.#changes.card();
  }
}

/** @param {Queue} queue @param {AllowedNames} allowed */
const isReadable = (queue, allowed) => allowed.read.includes(queue.name) && !queue.exclusive;

/** @param {Queue} queue */
function unreadableCard({ exclusive, type }) {
  const actions = type === "stream" ? "Browsing and tailing" : "Getting, moving and purging";
  const why = exclusive
    ? "Only the connection that declared an exclusive queue can read or change it."
    : `${actions} messages require read permission on this queue.`;
  return card("Messages", empty(why));
}

/** @param {Queue} queue @param {string[]} missing */
function details(queue, missing) {
  const ifAny = (/** @type {number | undefined} */ count) => !!count && number(count);
  const rated = (/** @type {string} */ name) => {
    const perSecond = rate(queue.message_stats, name);
    return perSecond > 0 && `${number(perSecond)} per second`;
  };
  return facts({
    "Oldest message":
      queue.type !== "stream" &&
      (queue.oldest_message_age_ms ? duration(queue.oldest_message_age_ms) : "–"),
    "Message body bytes": queue.type !== "stream" && bytes(queue.message_bytes),
    Consumers: number(queue.consumers),
    "Consumer capacity": queue.type !== "stream" && percent(queue.consumer_capacity),
    "Delivery rate": deliveryRate(queue),
    Acknowledged: rated("ack"),
    Redelivered: rated("redeliver"),
    "Dead-lettered": rated("dead_letter"),
    Dropped: rated("drop"),
    "Publishes refused": ifAny(queue.messages_refused),
    Discarded: !!queue.messages_discarded && pairs(queue.messages_discarded),
    "Duplicates dropped": ifAny(queue.messages_deduplicated),
    "Deduplication keys": ifAny(queue.deduplication_keys),
    "Groups blocked": ifAny(queue.groups_blocked),
    "Waiting for their group": ifAny(queue.messages_waiting_for_group),
    "Delivered without a group": ifAny(queue.messages_ungrouped),
    Delayed: ifAny(queue.messages_delayed),
    Parked: ifAny(queue.messages_parked),
    "Dead-lettering": ifAny(queue.messages_dead_lettering),
    "Dead letters": deadLetters(queue, missing),
    // Effective settings show only the winning values, but a redeclaration must repeat every
    // argument.
    Arguments: Object.keys(queue.arguments).length > 0 && pairs(queue.arguments),
    "Previous arguments": previousArguments(queue),
  });
}

/** @param {Queue} queue @param {QuorumStatus} [status] */
function replicasCard(queue, status) {
  if (!status)
    return card(
      "Replicas",
      empty(`Not replicated: the queue is kept in memory on ${queue.node ?? "one node"}.`),
    );
  const body = table(status.replicas, "No replicas have been placed yet.", [
    { title: "Node", cell: (replica) => replica.node },
    { title: "Role", cell: (replica) => state(replica.state) },
    { title: "Entries behind", count: (replica) => status.lags[replica.node ?? ""] },
  ]);
  return card("Replicas", body, h("span", "muted", `shard ${status.shard}`));
}
