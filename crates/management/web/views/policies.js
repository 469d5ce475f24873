// Policies and operator policies. The edit dialog previews the objects that a pattern matches, and
// the messages that queues would lose.

/** @import { Fields, Page, Policy, PolicyPreview } from "../api.js" */
import { get, path, post, put, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number, pluralize, reason } from "../lib/format.js";
import { has, scope, vhosts } from "../lib/session.js";
import { parseVerbatim } from "../lib/values.js";
import { View } from "../lib/view.js";
import { destroyButton, openDialog } from "../parts/dialog.js";
import {
  changes,
  input,
  nameField,
  pairsField,
  readDefinition,
  select,
  vhostField,
} from "../parts/fields.js";
import { Listing } from "../parts/listing.js";
import { editImpact, previewImpact } from "../parts/losses.js";
import { ensureNameUnused } from "../parts/name-check.js";
import { vhostColumn } from "../parts/table.js";
import { badge, button, card, code, heading, pairs } from "../parts/widgets.js";

const LIMIT_KEYS = [
  "message-ttl",
  "expires",
  "max-length",
  "max-length-bytes",
  "overflow",
  "delivery-limit",
];
const KINDS = [
  {
    route: "policies",
    title: "User policies",
    noun: "policy",
    tag: "policymaker",
    keys: [
      ...LIMIT_KEYS,
      "dead-letter-exchange",
      "dead-letter-routing-key",
      "delivery-rate",
      "delivery-burst",
      "group-by",
      "alternate-exchange",
      "federation-upstream-set",
    ],
  },
  {
    route: "operator-policies",
    title: "Operator policies",
    noun: "operator policy",
    tag: "administrator",
    keys: LIMIT_KEYS,
  },
];
const APPLY_TO = ["queues", "classic_queues", "quorum_queues", "streams", "exchanges", "all"];
/** @typedef {(typeof KINDS)[number]} Kind */

/** @extends {View<Page<Policy>[]>} */
export class PoliciesView extends View {
  /** @type {Listing<Policy>[]} */
  #listings = KINDS.map(({ route }) => new Listing(this, `${route}-`));

  async load() {
    return Promise.all(
      KINDS.map(({ route }, index) => this.#listings[index].load(scope.narrow(route))),
    );
  }

  /** @param {Page<Policy>[]} pages */
  render(pages) {
    const cards = KINDS.map((kind, index) => {
      const [listing, page] = [this.#listings[index], pages[index]];
      const allowed = has(kind.tag) && vhosts().length > 0;
      const body = listing.table(page, kind.title.toLowerCase(), [
        { title: "Name", cell: (p) => p.name, sort: "name" },
        vhostColumn(),
        { title: "Pattern", cell: (p) => code(p.pattern) },
        { title: "Apply to", cell: (p) => p["apply-to"], wide: true },
        { title: "Definition", cell: (p) => pairs(p.definition) },
        { title: "Priority", count: (p) => p.priority, sort: "priority", wide: true },
        allowed && {
          title: "",
          cell: (p) => [button("Edit", () => edit(kind, p)), deleteButton(kind, p)],
          end: true,
        },
      ]);
      return card(
        kind.title,
        body,
        listing.pager(page),
        allowed && button(`Add ${kind.noun}`, () => edit(kind)),
      );
    });
    return [
      heading(
        "Policies",
        "The matching policy with the highest priority applies. An operator policy caps its values.",
      ),
      cards,
    ];
  }
}

/** @param {Kind} kind @param {Policy} policy */
function deleteButton({ route, noun }, { vhost, name }) {
  const target = () => path`${route}/${vhost}/${name}`;
  return destroyButton({
    verb: "Delete",
    object: `${noun} “${name}” in ${vhost}`,
    target,
    consequence:
      "Its settings stop applying immediately, and the next matching policy takes effect.",
    assess: async () => previewImpact(await get(`${target()}/deletion-preview`)),
  });
}

/** @param {Kind} kind @param {Policy} [policy] */
function edit({ route, noun, keys }, policy) {
  openDialog({
    title: `${policy ? "Edit" : "Add"} ${noun}`,
    verb: "Save",
    scrolls: true,
    body: [
      h("div", "beside", nameField(policy?.name), vhostField(policy && [policy.vhost])),
      input("Pattern", "pattern", {
        // An empty pattern matches every name. One that was stored through the API may stay.
        required: policy?.pattern !== "",
        value: policy?.pattern,
        placeholder: "Regular expression; .* matches all names",
      }),
      h(
        "div",
        "beside",
        select("Apply to", "apply-to", APPLY_TO, policy?.["apply-to"]),
        input("Priority", "priority", {
          type: "number",
          required: true,
          value: policy?.priority ?? 0,
        }),
      ),
      pairsField("Definition", "definition", keys, policy?.definition),
    ],
    async assess(form, edited) {
      const { vhost, definition, ...fields } = form;
      if (!form.pattern && policy?.pattern !== "")
        return { content: h("p", "", "Enter a pattern.") };
      const matched = matches(
        await get(path`policy-preview/${vhost}`, { ...fields, operator: route !== "policies" }),
      );
      if (!form.name) return { content: matched };
      try {
        const target = path`${route}/${vhost}/${form.name}`;
        const body = await toSave(target, form, edited, policy);
        const impact = editImpact(await post(`${target}/preview`, body));
        return { ...impact, content: [impact.content, matched].flat(2) };
      } catch (error) {
        const note = !!definition.trim() && h("p", "muted", `Losses are unknown: ${reason(error)}`);
        return { content: [...matched, note], error };
      }
    },
    async act(form, edited) {
      const target = path`${route}/${form.vhost}/${form.name}`;
      if (!policy) await ensureNameUnused(target);
      return put(target, await toSave(target, form, edited, policy));
    },
  });
}

/**
 * Returns the policy to save. An edit changes only the fields and keys that the user has changed.
 * @param {string} target @param {Record<string, string>} form @param {Fields} edited
 * @param {Policy} [shown] The policy with which the form was filled.
 */
async function toSave(target, form, edited, shown) {
  const [priority, definition] = [Number(form.priority), readDefinition(form.definition)];
  if (!shown) return { ...form, priority, definition };
  const stored = parseVerbatim(await (await send("GET", target)).text());
  return {
    ...stored,
    ...edited,
    priority: "priority" in edited ? priority : stored.priority,
    definition: { ...stored.definition, ...changes(shown.definition, definition) },
  };
}

/** @param {PolicyPreview} preview */
function matches({ matched, outranked, complete, items }) {
  const named = items.map(({ name, kind, outranked_by: winner }) => {
    const label = kind === "exchange" ? `exchange ${name}` : name;
    return winner
      ? badge(`${label}: “${winner}” takes precedence`, "warn")
      : badge(label, "accent");
  });
  return [
    h(
      "p",
      "",
      h("strong", "", `Matches ${complete ? "" : "at least "}${pluralize(matched, "name")}`),
      outranked > 0 && `; another policy takes precedence for ${number(outranked)}`,
    ),
    h("div", "row", named, matched > items.length && `and ${number(matched - items.length)} more`),
  ];
}
