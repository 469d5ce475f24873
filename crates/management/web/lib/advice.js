// Rewrites the node's advice to set a parameter of the API, which a user of the UI cannot follow.

/** @type {[RegExp, string][]} */
const REPLACEMENTS = [
  [/let it drop messages with --allow-loss or \?allow_loss=true$/, "select “Allow loss”"],
  [/; to accept that, use --allow-loss or \?allow_loss=true$/, "; to accept that, confirm again"],
  [/force the drain \(force=true\)$/, "press “Drain anyway”"],
  // The UI never locks out the last administrator.
  [/, or force the change \(force=true\)$/, ""],
  [/; to import the rest, add \?ignore=\S*/, "; remove them from the file to import the rest"],
];

/** @param {string} reason */
export const withControls = (reason) =>
  REPLACEMENTS.reduce((text, [advice, control]) => text.replace(advice, control), reason);
