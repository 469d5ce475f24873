// Tables of consumers.

/** @import { Consumer } from "../api.js" */
/** @import { Column } from "./table.js" */
import { h } from "../lib/dom.js";
import { table } from "./table.js";
import { card, link, state } from "./widgets.js";

/** @param {Consumer[]} consumers The consumers of a queue or a channel. */
export function consumersCard(consumers) {
  return card("Consumers", table(consumers, "No consumers.", consumerColumns(false)));
}

/** @param {boolean} withVhost @returns {(Column<Consumer> | false)[]} */
export const consumerColumns = (withVhost) => [
  { title: "Consumer tag", cell: (c) => h("span", "name", c.consumer_tag), sort: "consumer_tag" },
  { title: "Queue", cell: (c) => link("queues", c.queue.vhost, c.queue.name), sort: "queue.name" },
  withVhost && { title: "Virtual host", cell: (c) => c.queue.vhost, sort: "queue.vhost" },
  {
    title: "Channel",
    cell: ({ channel_details: { name, connection_name, protocol, user, node }, ...c }) => [
      protocol === "AMQP 0-9-1" ? link("channels", name) : link("connections", connection_name),
      h("small", "", c.user_provided_name && `${c.user_provided_name}, `, `${user} at ${node}`),
    ],
    sort: "channel_details.name",
    wide: true,
  },
  { title: "Ack required", cell: (c) => (c.ack_required ? "yes" : "no"), sort: "ack_required" },
  {
    title: "Activity status",
    cell: (c) => state(c.activity_status.replace("_", " ")),
    sort: "activity_status",
  },
  { title: "Prefetch count", count: (c) => c.prefetch_count, sort: "prefetch_count", wide: true },
];
