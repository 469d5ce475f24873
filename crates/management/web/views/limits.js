// Lists, sets and removes virtual host limits, user limits and the defaults for new virtual hosts.

/** @import { Limits, Page } from "../api.js" */
import { get, path, put } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, number } from "../lib/format.js";
import { has, scope } from "../lib/session.js";
import { View } from "../lib/view.js";
import { destroyButton, openDialog } from "../parts/dialog.js";
import { field, input, select, vhostField } from "../parts/fields.js";
import { Listing } from "../parts/listing.js";
import { table } from "../parts/table.js";
import { button, card, heading } from "../parts/widgets.js";

const KINDS = [
  {
    route: "vhost-limits",
    owner: "Virtual host",
    names: [
      "max-connections",
      "max-queues",
      "max-bytes",
      "max-publish-rate",
      "max-publish-byte-rate",
    ],
    ownerField: () => vhostField(),
  },
  {
    route: "user-limits",
    owner: "User",
    names: ["max-connections", "max-channels"],
    ownerField: () => input("User", "user", { required: true }),
  },
];
/** @typedef {(typeof KINDS)[number]} Kind */
/** @typedef {{ pattern?: string } & Record<string, string | number>} DefaultLimits */
/** @typedef {{ pages: Page<Limits>[], defaults: DefaultLimits[] | false }} Loaded */

const DEFAULTS = "default_vhost_limits";

/** @extends {View<Loaded>} */
export class LimitsView extends View {
  /** @type {Listing<Limits>[]} */
  #listings = KINDS.map(({ route }) => new Listing(this, `${route}-`));

  async load() {
    const targets = [
      scope.narrow("vhost-limits"),
      ...(has("administrator") ? ["user-limits"] : []),
    ];
    const [pages, defaults] = await Promise.all([
      Promise.all(targets.map((target, index) => this.#listings[index].load(target))),
      has("administrator") && loadDefaults(),
    ]);
    return { pages, defaults };
  }

  /** @param {Loaded} loaded */
  render({ pages, defaults }) {
    const cards = pages.map((page, index) => {
      const kind = KINDS[index];
      const add = has("administrator") && button("Set", () => set(kind));
      return card(
        `${kind.owner}s`,
        limits(kind, page.items),
        this.#listings[index].pager(page),
        add,
      );
    });
    return [
      heading(
        "Limits",
        "A limit refuses new connections, channels or queues, or slows or blocks publishers. Nothing is closed or deleted.",
      ),
      cards,
      defaults && defaultsCard(defaults),
    ];
  }
}

/** @returns {Promise<DefaultLimits[]>} */
async function loadDefaults() {
  /** @type {{ name: string, value: unknown }[]} */
  const all = await get("global-parameters");
  const value = all.find(({ name }) => name === DEFAULTS)?.value;
  return Array.isArray(value) ? value.filter((entry) => entry instanceof Object) : [];
}

/** @param {DefaultLimits[]} entries */
function defaultsCard(entries) {
  const describeAll = (/** @type {DefaultLimits} */ entry) =>
    Object.entries(entry)
      .filter(([name]) => name !== "pattern")
      .map(([name, limit]) => `${name} ${describe(name, Number(limit), undefined)}`)
      .join(", ");
  const rows = table(entries, "No defaults.", [
    { title: "Pattern", cell: ({ pattern }) => pattern || "any name" },
    { title: "Limits", cell: (entry) => describeAll(entry) || "none" },
  ]);
  const edit = button("Edit", () => editDefaults(entries));
  return card("Defaults at creation", rows, edit);
}

/** @param {DefaultLimits[]} entries */
function editDefaults(entries) {
  const placeholder = '[{"pattern": "^team-", "max-queues": 100}]';
  const text = entries.length > 0 ? JSON.stringify(entries, null, 2) : "";
  const area = h("textarea", { name: "value", rows: 10, spellcheck: "false", placeholder }, text);
  openDialog({
    title: "Edit the default limits",
    verb: "Save",
    body: [
      h("p", "", "A new virtual host gets the limits of the first entry that matches its name."),
      field("Entries as JSON", area),
    ],
    act: ({ value }) =>
      put(path`global-parameters/${DEFAULTS}`, { value: JSON.parse(value.trim() || "[]") }),
  });
}

/** @param {Kind} kind @param {Limits[]} all */
function limits({ route, owner }, all) {
  const rows = all.flatMap(({ vhost, user, value, usage }) =>
    Object.entries(value).map(([name, limit]) => ({ of: vhost ?? user ?? "", name, limit, usage })),
  );
  return table(rows, "No limits.", [
    { title: owner, cell: ({ of }) => of },
    { title: "Limit", cell: ({ name }) => name },
    { title: "Value", cell: ({ name, limit, usage }) => describe(name, limit, usage), end: true },
    has("administrator") && {
      title: "",
      cell: ({ of, name }) =>
        destroyButton({
          verb: "Remove",
          object: `${name} of “${of}”`,
          target: () => path`${route}/${of}/${name}`,
          consequence: "The number will be unlimited.",
        }),
      end: true,
    },
  ]);
}

/** @param {string} name @param {number} limit @param {Limits["usage"]} usage */
function describe(name, limit, usage) {
  if (limit < 0) return "unlimited";
  if (name === "max-publish-rate") return `${number(limit)}/s`;
  if (name === "max-publish-byte-rate") return `${bytes(limit)}/s`;
  if (name !== "max-bytes") return number(limit);
  if (!usage) return bytes(limit);
  return `${bytes(limit)} (${bytes(usage.bytes)} used${usage.blocked ? ", publishers blocked" : ""})`;
}

/** @param {Kind} kind */
function set({ route, names, ownerField }) {
  openDialog({
    title: "Set a limit",
    verb: "Save",
    body: [
      ownerField(),
      select("Limit", "name", names),
      input("Value", "value", { type: "number", required: true }),
    ],
    act: ({ vhost, user, name, value }) =>
      put(path`${route}/${vhost ?? user}/${name}`, { value: Number(value) }),
  });
}
