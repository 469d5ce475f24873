// The queue list and the dialog that declares a queue.

/** @import { Page, Queue } from "../api.js" */
import { path, put } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, duration, percent, pluralize } from "../lib/format.js";
import { scope, vhostsToDeclareIn } from "../lib/session.js";
import { View } from "../lib/view.js";
import { QUEUE_ARGUMENTS } from "../parts/arguments.js";
import { openDialog } from "../parts/dialog.js";
import {
  checkbox,
  nameField,
  pairsField,
  readArguments,
  select,
  vhostField,
} from "../parts/fields.js";
import { Listing } from "../parts/listing.js";
import { isUnhindered, queueState } from "../parts/queue-state.js";
import { vhostColumn } from "../parts/table.js";
import { knownRate } from "../parts/traffic.js";
import { button, features, heading, link } from "../parts/widgets.js";

const OPTIONAL = { optional: true, end: true };

/** @extends {View<Page<Queue>>} */
export class QueuesView extends View {
  /** @type {Listing<Queue>} */
  #listing = new Listing(this);

  load() {
    return this.#listing.load(scope.narrow("queues"));
  }

  /** @param {Page<Queue>} page */
  render(page) {
    const add = vhostsToDeclareIn().length > 0 && button("Add queue", declare, "primary");
    return [
      heading("Queues", pluralize(page.total_count, "queue"), add),
      this.#listing.card(page, "queues", [
        { title: "Name", cell: (q) => link("queues", q.vhost, q.name), sort: "name" },
        vhostColumn(),
        { title: "Type", cell: (q) => q.type, sort: "type", wide: true },
        { title: "Features", cell: features, wide: true },
        { title: "Node", cell: (q) => q.node, sort: "node", wide: true },
        { title: "Shard", cell: (q) => q.shard ?? "–", sort: "shard", wide: true },
        { title: "State", cell: queueState, sort: "state", wide: page.items.every(isUnhindered) },
        { title: "Ready", count: (q) => q.messages_ready, sort: "messages_ready" },
        {
          title: "Unacked",
          count: (q) => q.messages_unacknowledged,
          sort: "messages_unacknowledged",
          wide: true,
        },
        { title: "Total", count: (q) => q.messages, sort: "messages", wide: true },
        page.items.some((q) => q.messages_parked) && {
          title: "Parked",
          count: (q) => q.messages_parked,
          sort: "messages_parked",
        },
        page.items.some((q) => q.messages_refused) && {
          title: "Refused",
          count: (q) => q.messages_refused,
          sort: "messages_refused",
        },
        { title: "Consumers", count: (q) => q.consumers, sort: "consumers", wide: true },
        {
          title: "Consumer capacity",
          cell: (q) => percent(q.type === "stream" ? undefined : q.consumer_capacity),
          sort: "consumer_capacity",
          ...OPTIONAL,
        },
        {
          title: "Oldest message",
          cell: (q) => (q.oldest_message_age_ms ? duration(q.oldest_message_age_ms) : "–"),
          sort: "oldest_message_age_ms",
          ...OPTIONAL,
        },
        {
          title: "Message bytes",
          cell: (q) => bytes(q.message_bytes),
          sort: "message_bytes",
          ...OPTIONAL,
        },
        { title: "Memory", cell: (q) => bytes(q.memory), sort: "memory", ...OPTIONAL },
        {
          title: "Incoming",
          rate: (q) => knownRate(q, "publish"),
          sort: "message_stats.publish_details.rate",
        },
        {
          title: "Deliver / get",
          rate: (q) => knownRate(q, "deliver_get"),
          sort: "message_stats.deliver_get_details.rate",
        },
        {
          title: "Ack",
          rate: (q) => knownRate(q, "ack"),
          sort: "message_stats.ack_details.rate",
          wide: true,
        },
        {
          title: "Redelivered",
          rate: (q) => knownRate(q, "redeliver"),
          sort: "message_stats.redeliver_details.rate",
          ...OPTIONAL,
        },
      ]),
    ];
  }
}

function declare() {
  const types = [["", "Default for virtual host"], "classic", "quorum", "stream"];
  openDialog({
    title: "Add a new queue",
    verb: "Add",
    body: [
      nameField(),
      h("div", "beside", vhostField(vhostsToDeclareIn()), select("Type", "type", types)),
      h(
        "div",
        "beside",
        checkbox("Durable and replicated", "durable", true),
        checkbox("Auto delete", "auto_delete"),
      ),
      pairsField("Arguments", "arguments", QUEUE_ARGUMENTS),
    ],
    act: (form) =>
      put(path`queues/${form.vhost}/${form.name}`, {
        durable: !!form.durable,
        auto_delete: !!form.auto_delete,
        arguments: { "x-queue-type": form.type || undefined, ...readArguments(form.arguments) },
      }),
  });
}
