// The application shell: navigation, the virtual host, refresh and theme selectors, and URL routing.

/** @import { AnyView, Section } from "../sections.js" */
import { StatusBar } from "../cluster/status-bar.js";
import { h, svg, update, withValue } from "../lib/dom.js";
import { REFRESH_INTERVALS, refreshInterval } from "../lib/preferences.js";
import { has, loadSession, logOut, scope, session, vhosts } from "../lib/session.js";
import { address } from "../lib/view.js";
import { GROUPS, openView } from "../sections.js";
import { select } from "./fields.js";
import { button, notice } from "./widgets.js";

const THEMES = ["auto", "light", "dark"];

export class Shell extends HTMLElement {
  #side = h("aside");
  #status = new StatusBar();
  #main = h("main", { tabindex: -1 });
  #listening = new AbortController();
  /** @type {AnyView | undefined} */
  #view;
  /** @type {Section | undefined} The section on display. */
  #section;
  /** The session as of the last time that the menu was drawn. */
  #drawnSession = "";

  connectedCallback() {
    const { signal } = this.#listening;
    addEventListener("hashchange", () => this.#onHashChange(), { signal });
    addEventListener("warren-change", () => this.#refresh(), { signal });
    addEventListener("visibilitychange", () => this.#onVisibilityChange(), { signal });
    addEventListener("resize", () => this.#view?.draw(), { signal });
    addEventListener("keydown", (event) => this.#findOnSlash(event), { signal });
    this.#status.onpoll = () => this.#checkSession();
    const content = h("div", "", this.#status, this.#main);
    this.append(this.#side, content, h("div", { class: "toasts", role: "status" }));
    this.#navigate();
  }

  disconnectedCallback() {
    this.#listening.abort();
  }

  #onHashChange() {
    this.#navigate();
    this.#checkSession();
  }

  /** Reloads the session, since tags, virtual hosts and permissions can change at any time. */
  async #checkSession() {
    await loadSession().catch(console.warn);
    if (JSON.stringify(session) !== this.#drawnSession) this.#redraw();
  }

  #onVisibilityChange() {
    if (document.hidden) return;
    if (this.#view?.intervalMs() === Infinity) this.#status.refresh();
    else this.#refresh();
  }

  #navigate() {
    document.querySelector("dialog")?.close();
    this.#show();
    this.#main.focus();
    this.#side
      .querySelector("[aria-current]")
      ?.scrollIntoView({ block: "nearest", inline: "center" });
    scrollTo(0, 0);
  }

  async #show() {
    const { section, names, query } = currentRoute();
    const scopeFromUrl = query.get("scope");
    if (scopeFromUrl) scope.set(scopeFromUrl);
    const placeholder = section
      ? h("p", "loading", "Loading…")
      : notice("warn", "This page does not exist, or you do not have access to it.");
    [this.#section, this.#view] = [section, undefined];
    this.#main.replaceChildren(placeholder);
    document.title = [names.at(-1), section?.title, "Warren"].filter(Boolean).join(" · ");
    this.#drawSide();
    if (!section) return;
    try {
      const view = await openView(section, names, query);
      // The user may have navigated away while the view was loading.
      if (placeholder.isConnected) this.#view = view;
      placeholder.replaceWith(view);
    } catch (error) {
      console.warn(error);
      placeholder.replaceWith(
        notice(
          "bad",
          "Failed to load this page",
          "Reload the page when the node is reachable again.",
        ),
      );
    }
  }

  async #refresh() {
    // The change may have affected the user's own permissions. The view reports any failure.
    await loadSession().catch(console.warn);
    this.#redraw();
  }

  #redraw() {
    if (!this.isConnected) return;
    this.#drawSide();
    this.#status.refresh();
    // The user may have lost or gained the tag for the section.
    if (currentRoute().section === this.#section) this.#view?.refresh();
    else this.#show();
  }

  #drawSide() {
    this.#drawnSession = JSON.stringify(session);
    const onchange = withValue((vhost) => {
      scope.set(vhost);
      history.replaceState(null, "", address(currentRoute().section?.name ?? ""));
      this.#show();
    });
    const theme = document.documentElement.dataset.theme ?? "auto";
    update(
      this.#side,
      h(
        "div",
        "brand",
        h("img", { src: "web/logo.svg", alt: "", width: 32, height: 32 }),
        h(
          "div",
          "",
          h("strong", "", "Warren"),
          h("small", "", `${session.name} at ${session.node}`),
        ),
      ),
      select("Virtual host", "scope", [["", "All virtual hosts"], ...vhosts()], scope.get(), {
        onchange,
      }),
      h(
        "nav",
        "",
        GROUPS.map((group) => h("div", "", group.filter(isAllowed).map(entry))),
      ),
      this.#refreshSelector(),
      h(
        "footer",
        "row",
        button(`Theme: ${theme}`, () => this.#cycleTheme(theme)),
        button("Log out", logOut),
      ),
    );
  }

  #refreshSelector() {
    const onchange = withValue((seconds) => {
      refreshInterval.set(seconds);
      this.#redraw();
    });
    const options = REFRESH_INTERVALS.map(({ seconds, label }) => [`${seconds}`, label]);
    return select("Refresh interval", "refresh", options, `${refreshInterval.get().seconds}`, {
      onchange,
    });
  }

  /** @param {string} theme */
  #cycleTheme(theme) {
    const next = THEMES[(THEMES.indexOf(theme) + 1) % THEMES.length];
    localStorage.setItem("warren.theme", next);
    document.documentElement.dataset.theme = next;
    this.#drawSide();
  }

  /** @param {KeyboardEvent} event */
  #findOnSlash(event) {
    if (event.key !== "/" || document.activeElement?.matches("input, textarea, select")) return;
    const field = this.#main.querySelector("input[type=search]");
    if (!(field instanceof HTMLElement)) return;
    event.preventDefault();
    field.focus();
  }
}

/** @param {Section} section */
const isAllowed = ({ tags }) => !tags || tags.some(has);

/** @param {Section} section */
function entry(section) {
  const icon = svg(
    "svg",
    { viewBox: "0 0 16 16", "aria-hidden": "true" },
    svg("path", { d: section.icon }),
  );
  const current = section === currentRoute().section && "page";
  return h("a", { href: address(section.name), "aria-current": current }, icon, section.title);
}

/** Parses the URL fragment into a section, object names and query parameters. */
function currentRoute() {
  const [path, rest] = location.hash.slice(2).split("?");
  const query = new URLSearchParams(rest);
  try {
    const [first, ...names] = path.split("/").map(decodeURIComponent);
    return {
      section: GROUPS.flat()
        .filter(isAllowed)
        .find(({ name }) => name === first),
      names,
      query,
    };
  } catch {
    // A URL with invalid percent-encoding matches no section.
    return { names: [], query };
  }
}

customElements.define("warren-shell", Shell);
