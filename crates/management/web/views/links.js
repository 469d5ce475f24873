// Shovels, federation upstreams and federation links, with their status.

/** @import { FederationLink, Page, Shovel, Upstream } from "../api.js" */
/** @import { Impact } from "../parts/confirmation.js" */
import { path, put, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { has, scope, vhosts } from "../lib/session.js";
import { View } from "../lib/view.js";
import { discardImpact } from "../links/backlog.js";
import { checkNamesVhost } from "../links/local-uris.js";
import { addShovel, editShovel, restartShovel } from "../links/shovel-form.js";
import { hasLosses } from "../parts/confirmation.js";
import { actionButton, destroyButton, openDialog } from "../parts/dialog.js";
import { input, nameField, pairsField, readPairs, vhostField } from "../parts/fields.js";
import { Listing } from "../parts/listing.js";
import { ensureNameUnused } from "../parts/name-check.js";
import { vhostColumn } from "../parts/table.js";
import { badge, button, card, code, heading } from "../parts/widgets.js";

const TONES = new Map([
  ["running", "good"],
  ["active", "good"],
  ["terminated", "bad"],
  ["error", "bad"],
  ["stuck", "bad"],
]);
/** Why a running link is not forwarding at present, by its `blocked_status`. */
const WAITS = new Map([
  ["flow", "The destination refuses messages"],
  ["blocked", "The destination blocks publishers"],
]);
const UPSTREAM_KEYS = ["max-hops", "expires", "message-ttl", "prefetch-count", "ack-mode"];

/** @extends {View<[Page<Shovel>, Page<Upstream>, Page<FederationLink>]>} */
export class LinksView extends View {
  /** @type {Listing<Shovel>} */
  #shovels = new Listing(this, "shovels-");
  /** @type {Listing<Upstream>} */
  #upstreams = new Listing(this, "upstreams-");
  /** @type {Listing<FederationLink>} */
  #links = new Listing(this, "links-");

  async load() {
    return Promise.all([
      this.#shovels.load(scope.narrow("shovels")),
      this.#upstreams.load("federation-upstreams"),
      this.#links.load(scope.narrow("federation-links")),
    ]);
  }

  /** @param {[Page<Shovel>, Page<Upstream>, Page<FederationLink>]} pages */
  render([shovels, upstreams, links]) {
    const allowed = has("policymaker") && vhosts().length > 0;
    return [
      heading("Shovels and federation", "Links that move messages between brokers or queues."),
      card(
        "Shovels",
        this.#shovels.table(shovels, "shovels", [
          { title: "Name", cell: (s) => s.name, sort: "name" },
          vhostColumn(),
          { title: "State", cell: (s) => linkStatus(s, s.state, s.reason), sort: "state" },
          { title: "From", cell: (s) => end(s, "src") },
          { title: "To", cell: (s) => end(s, "dest") },
          { title: "Node", cell: (s) => s.node, wide: true },
          { title: "Forwarded", count: (s) => s.forwarded, wide: true },
          allowed && { title: "", cell: shovelActions, end: true },
        ]),
        this.#shovels.pager(shovels),
        allowed && button("Add shovel", addShovel),
      ),
      card(
        "Federation upstreams",
        this.#upstreams.table(upstreams, "upstreams", [
          { title: "Name", cell: (u) => u.name, sort: "name" },
          { title: "Virtual host", cell: (u) => u.vhost, sort: "vhost" },
          { title: "State", cell: (u) => status(u.state, "definition", u.error), sort: "state" },
          { title: "URI", cell: (u) => u.uris.map((uri) => h("div", "", code(uri))) },
          allowed && {
            title: "",
            cell: (u) => actions("federation-upstream", "federation-upstreams", u),
            end: true,
          },
        ]),
        this.#upstreams.pager(upstreams),
        allowed && button("Add upstream", addUpstream),
      ),
      card(
        "Federation links",
        this.#links.table(links, "federation links", [
          { title: "Object", cell: (l) => `${l.type} ${l.exchange ?? l.queue}` },
          vhostColumn(),
          { title: "Upstream", cell: (l) => l.upstream, sort: "upstream" },
          { title: "State", cell: (l) => linkStatus(l, l.status, l.error), sort: "status" },
          { title: "Node", cell: (l) => l.node, wide: true },
          { title: "Forwarded", count: (l) => l.forwarded, wide: true },
          allowed && { title: "", cell: (l) => l.node !== "" && restartButton(l), end: true },
        ]),
        this.#links.pager(links),
      ),
    ];
  }
}

/**
 * As in RabbitMQ, the API's state is `running` even if the destination accepts nothing.
 * @param {Shovel | FederationLink} link @param {string} state @param {string} [reason]
 */
function linkStatus({ failed_end, blocked_status, stuck, pending }, state, reason) {
  const wait = state === "running" && WAITS.get(blocked_status);
  if (!wait) return status(state, failed_end, reason);
  const cause = stuck
    ? stuck[0].toUpperCase() + stuck.slice(1)
    : `${wait}; ${number(pending)} pending`;
  return [...status(stuck ? "stuck" : blocked_status), h("p", "muted", cause)];
}

/** @param {string} state @param {string} [failedEnd] @param {string} [reason] */
function status(state, failedEnd, reason) {
  return [
    badge(state, TONES.get(state) ?? "warn"),
    reason !== undefined && h("p", "muted", `${failedEnd}: ${reason}`),
  ];
}

/** @param {Shovel} shovel @param {"src" | "dest"} side */
function end(shovel, side) {
  const name = shovel[`${side}_queue`] ?? shovel[`${side}_exchange`] ?? shovel[`${side}_address`];
  const [vhost, uri] = [shovel[`${side}_vhost`], shovel[`${side}_uri`]];
  return [
    h("div", "", name ?? "", vhost !== undefined && h("span", "muted", ` in ${vhost}`)),
    uri !== undefined && h("small", "", uri),
  ];
}

/** @param {Shovel} shovel */
function shovelActions(shovel) {
  if (!vhosts().includes(shovel.vhost)) return false;
  const restart = button("Restart", () => restartShovel(shovel));
  restart.disabled = shovel.state === "paused";
  const edit = actionButton("Edit", () => editShovel(shovel));
  return h("div", "actions", edit, restart, actions("shovel", "shovels/vhost", shovel));
}

/**
 * @param {string} component @param {string} route
 * @param {{vhost: string, name: string, state: string}} row
 */
function actions(component, route, row) {
  const { vhost, name, state } = row;
  const [label, action] = state === "paused" ? ["Resume", "resume"] : ["Pause", "pause"];
  const object = `${component} “${name}” in ${vhost}`;
  const toggle = async () => {
    await send("PUT", `${route}/${path`${vhost}/${name}/${action}`}`);
    return `Done: ${action} “${name}”.`;
  };
  const assessPause = () => discardImpact(component, row, "lost_on_stop");
  return [
    actionButton(label, () =>
      state === "paused" ? toggle() : confirmIfLossy(label, object, assessPause, toggle),
    ),
    destroyButton({
      verb: "Delete",
      object,
      target: () => path`parameters/${component}/${vhost}/${name}`,
      consequence:
        component === "shovel"
          ? "Messages that it has not moved stay in the source queue, unless that is its own."
          : "Its exchange links delete their upstream queues, with any messages that wait there.",
      assess: () => discardImpact(component, row, "lost_on_delete"),
    }),
  ];
}

/**
 * Runs an action, after a confirmation if it would lose messages.
 * @param {string} verb @param {string} object @param {() => Promise<Impact>} assess
 * @param {() => Promise<string>} act
 */
async function confirmIfLossy(verb, object, assess, act) {
  if (!hasLosses(await assess())) return act();
  openDialog({ title: `${verb} ${object}?`, verb, destroys: true, assess, act });
  return undefined;
}

/** @param {FederationLink} link */
function restartButton({ vhost, id, node, upstream: name }) {
  const assess = () => discardImpact("federation-upstream", { vhost, name }, "lost_on_stop", id);
  return actionButton("Restart", () =>
    confirmIfLossy("Restart", "the link", assess, async () => {
      await send("DELETE", path`federation-links/vhost/${vhost}/${id}/${node}/restart`);
      return "Done: restart the link.";
    }),
  );
}

function addUpstream() {
  openDialog({
    title: "Add upstream",
    verb: "Start",
    body: [
      h("div", "beside", nameField(), vhostField()),
      input("URI", "uri", { required: true, placeholder: "amqp://user:password@host/vhost" }),
      pairsField("Keys", "keys", UPSTREAM_KEYS),
    ],
    async act({ vhost, name, uri, keys }) {
      const target = path`parameters/federation-upstream/${vhost}/${name}`;
      const value = { uri, ...readPairs(keys) };
      checkNamesVhost("URI", value.uri, vhost);
      await ensureNameUnused(target);
      return put(target, { value });
    },
  });
}
