// The sessions and links of an AMQP 1.0 connection.

/** @import { AmqpLink, AmqpSession } from "../api.js" */
/** @import { Column } from "./table.js" */
import { h } from "../lib/dom.js";
import { plain } from "../lib/format.js";
import { table } from "./table.js";
import { card, link } from "./widgets.js";

/** The name of AMQP 1.0 in the HTTP API. */
export const AMQP_1_0 = "AMQP 1-0";

/** @type {Column<AmqpLink & {session: number}>[]} */
const LINK_COLUMNS = [
  {
    title: "Name",
    cell: (l) => [
      h("span", "name", l.link_name),
      h("small", "", `session ${l.session}, handle ${l.handle}`),
    ],
  },
  { title: "Credit", count: (l) => l.credit },
  { title: "Delivery count", count: (l) => l.delivery_count, wide: true },
];

/** @param {AmqpSession[]} sessions @param {string} vhost */
export function sessionCards(sessions, vhost) {
  return [
    card("Sessions", sessionTable(sessions)),
    card("Incoming links", incomingTable(sessions)),
    card("Outgoing links", outgoingTable(sessions, vhost)),
  ];
}

/** @param {AmqpSession[]} sessions */
function sessionTable(sessions) {
  return table(sessions, "No sessions.", [
    { title: "Channel", cell: (s) => String(s.channel_number) },
    { title: "Incoming window", count: (s) => s.incoming_window },
    { title: "Client's window", count: (s) => s.remote_incoming_window, wide: true },
    { title: "Unsettled deliveries", count: (s) => s.outgoing_unsettled_deliveries },
  ]);
}

/** @param {AmqpSession[]} sessions */
function incomingTable(sessions) {
  const links = sessions.flatMap((s) =>
    s.incoming_links.map((l) => ({ ...l, session: s.channel_number })),
  );
  return table(links, "The client has no senders.", [
    ...LINK_COLUMNS,
    { title: "Target", cell: (l) => l.target_address ?? "named in each message" },
    { title: "Settle mode", cell: (l) => l.snd_settle_mode, wide: true },
    { title: "Unconfirmed", count: (l) => l.unconfirmed_messages, wide: true },
  ]);
}

/** @param {AmqpSession[]} sessions @param {string} vhost */
function outgoingTable(sessions, vhost) {
  const links = sessions.flatMap((s) =>
    s.outgoing_links.map((l) => ({ ...l, session: s.channel_number })),
  );
  return table(links, "The client has no receivers.", [
    ...LINK_COLUMNS,
    {
      title: "Source",
      cell: (l) => [
        isQueue(l.queue_name) ? link("queues", vhost, l.queue_name) : l.source_address,
        l.filter.map(({ name, value }) => h("small", "", `${plain(name)}: ${plain(value)}`)),
      ],
    },
    { title: "Settle mode", cell: (l) => (l.send_settled ? "settled" : "unsettled"), wide: true },
  ]);
}

/**
 * Management links and receivers of direct replies have no queue.
 * @param {string} name
 */
const isQueue = (name) => name !== "" && !name.startsWith("amq.rabbitmq.reply-to.");
