// The connection list and the connection detail view.

/** @import { AmqpSession, Channel, Connection, Page } from "../api.js" */
/** @import { Column } from "../parts/table.js" */
import { get, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, plain, rate } from "../lib/format.js";
import { has, scope, session } from "../lib/session.js";
import { address, View } from "../lib/view.js";
import { clientsHeading, noClients } from "../parts/clients.js";
import { connectionClosure } from "../parts/deletions.js";
import { destroyButton } from "../parts/dialog.js";
import { Listing } from "../parts/listing.js";
import { LiveRates } from "../parts/live-rates.js";
import { AMQP_1_0, sessionCards } from "../parts/sessions.js";
import { vhostColumn } from "../parts/table.js";
import { CLIENT_RATES } from "../parts/traffic.js";
import { card, facts, fieldTable, heading, link, state } from "../parts/widgets.js";
import { channelColumns } from "./channels.js";

const DATA_RATES = [
  { key: "recv_oct", label: "From client", tone: "accent" },
  { key: "send_oct", label: "To client", tone: "blue" },
];

/** @param {Connection} connection @param {string} name */
const throughput = (connection, name) => `${bytes(rate(connection, name))}/s`;

/** @extends {View<Page<Connection>>} */
export class ConnectionsView extends View {
  /** @type {Listing<Connection>} */
  #listing = new Listing(this);

  load() {
    return this.#listing.load(scope.narrow("connections"), { match_user: true });
  }

  /** @param {Page<Connection>} page */
  render(page) {
    return [
      clientsHeading("Connections", "connection", page),
      this.#listing.card(
        page,
        "connections",
        columns(),
        "address, name, client id or user",
        noClients("connections"),
      ),
    ];
  }
}

/** @returns {(Column<Connection> | false)[]} */
const columns = () => [
  {
    title: "Name",
    cell: (c) => [link("connections", c.name), h("small", "", plain(c.user_provided_name ?? ""))],
    sort: "name",
  },
  vhostColumn(),
  { title: "User name", cell: (c) => c.user, sort: "user" },
  { title: "Node", cell: (c) => c.node, sort: "node", wide: true },
  { title: "Protocol", cell: (c) => c.protocol, sort: "protocol", wide: true },
  { title: "State", cell: (c) => state(c.state), sort: "state" },
  { title: "Channels", count: (c) => c.channels, sort: "channels", wide: true },
  {
    title: "From client",
    cell: (c) => throughput(c, "recv_oct"),
    sort: "recv_oct_details.rate",
    end: true,
    wide: true,
  },
  {
    title: "To client",
    cell: (c) => throughput(c, "send_oct"),
    sort: "send_oct_details.rate",
    end: true,
    wide: true,
  },
  {
    title: "SSL / TLS",
    cell: (c) => c.ssl_protocol ?? "none",
    sort: "ssl_protocol",
    optional: true,
  },
  {
    title: "Connected at",
    cell: (c) => new Date(c.connected_at).toLocaleString(),
    sort: "connected_at",
    optional: true,
  },
];

/** @extends {View<[Connection, Page<Channel> | AmqpSession[] | null]>} */
export class ConnectionView extends View {
  /** @type {Listing<Channel>} */
  #channels = new Listing(this);
  #rates = new LiveRates("Message rates (per second)", CLIENT_RATES);
  #data = new LiveRates("Data rates (per second)", DATA_RATES, true);

  /** @returns {Promise<[Connection, Page<Channel> | AmqpSession[] | null]>} */
  async load() {
    const target = path`connections/${this.names[0]}`;
    /** @type {Connection} */
    const connection = await get(target);
    this.#data.record(connection);
    this.#rates.record(connection.message_stats);
    if (connection.protocol === AMQP_1_0) return [connection, await get(`${target}/sessions`)];
    if (/MQTT|STOMP/.test(connection.protocol)) return [connection, null];
    return [connection, await this.#channels.load(`${target}/channels`)];
  }

  /** @param {[Connection, Page<Channel> | AmqpSession[] | null]} data */
  render([connection, channels]) {
    const { name, user, vhost } = connection;
    const close = destroyButton({
      verb: "Close",
      object: `connection “${name}” of ${user}`,
      target: () => path`connections/${name}`,
      consequence:
        "Its unacknowledged messages will be requeued, and its exclusive queues will be deleted.",
      assess: () => connectionClosure([connection]),
      next: address("connections"),
    });
    const details = facts({
      Node: connection.node,
      Protocol: connection.protocol,
      "Container id": connection.container_id ?? false,
      "Client id":
        connection.protocol.includes("MQTT") && plain(connection.user_provided_name ?? ""),
      "Connected at": new Date(connection.connected_at).toLocaleString(),
      Authentication: connection.auth_mechanism,
      "SSL / TLS": connection.ssl_protocol ?? "none",
      "Peer certificate subject": connection.peer_cert_subject || false,
      "Peer certificate issuer": connection.peer_cert_issuer || false,
      "Peer certificate validity": connection.peer_cert_validity || false,
      Heartbeat: connection.timeout ? `${connection.timeout} s` : "none",
    });
    return [
      heading(
        name,
        [`Connection of ${user} to ${vhost}`, state(connection.state)],
        (has("administrator") || user === session.name) && close,
      ),
      h("div", "columns", this.#data.card(), !!connection.message_stats && this.#rates.card()),
      h(
        "div",
        "columns",
        card("Details", details),
        card("Client properties", fieldTable(connection.client_properties)),
      ),
      Array.isArray(channels)
        ? sessionCards(channels, vhost)
        : !!channels &&
          card(
            "Channels",
            this.#channels.table(channels, "channels", channelColumns()),
            this.#channels.pager(channels),
          ),
    ];
  }
}
