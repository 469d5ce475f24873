// Lists all findings of `warrenctl doctor`, including those dismissed on the overview.

/** @import { Diagnosis } from "../api.js" */
import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";
import { scope } from "../lib/session.js";
import { View } from "../lib/view.js";
import { problemOf } from "../parts/findings.js";
import { badge, code, heading, notice } from "../parts/widgets.js";

/** @extends {View<Diagnosis>} */
export class DoctorView extends View {
  async load() {
    return get("doctor", { vhost: scope.get() });
  }

  /** @param {Diagnosis} diagnosis */
  render({ findings, partial }) {
    const errors = findings.filter(({ severity }) => severity === "error").length;
    const notices = findings.map((finding) => {
      const { tone, title, remedy } = problemOf(finding);
      const element = notice(tone, title, remedy);
      element.append(h("small", "", finding.check));
      return element;
    });
    return [
      heading(
        "Doctor",
        ["Problems and their remedies, as listed by", code("warrenctl doctor")],
        badge(pluralize(errors, "error"), errors ? "bad" : ""),
        badge(
          pluralize(findings.length - errors, "warning"),
          findings.length > errors ? "warn" : "",
        ),
      ),
      partial &&
        notice(
          "accent",
          "The findings are partial",
          "Some nodes or queues could not be checked, because they did not respond.",
        ),
      h(
        "div",
        "stack",
        findings.length || partial
          ? notices
          : notice("good", "No problems detected", "All checks passed."),
      ),
    ];
  }
}
