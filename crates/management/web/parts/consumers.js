// Table of the consumers of a queue or a channel.

/** @import { Consumer } from "../api.js" */
import { table } from "./table.js";
import { card, link, state } from "./widgets.js";

/** @param {Consumer[]} consumers */
export function consumersCard(consumers) {
  return card(
    "Consumers",
    table(consumers, "No consumers.", [
      { title: "Consumer tag", cell: (c) => c.consumer_tag },
      { title: "Queue", cell: (c) => link("queues", c.queue.vhost, c.queue.name) },
      { title: "Channel", cell: (c) => link("channels", c.channel_details.name), wide: true },
      { title: "Ack required", cell: (c) => (c.ack_required ? "yes" : "no") },
      { title: "Activity status", cell: (c) => state(c.active ? "active" : "waiting") },
      { title: "Prefetch count", count: (c) => c.prefetch_count, wide: true },
    ]),
  );
}
