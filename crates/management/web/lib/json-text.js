// Indents JSON text. It rewrites only whitespace, because parsing and printing would round large
// numbers, reorder integer keys and drop duplicate keys.

/** A string, an empty container, a punctuation mark or any other literal. */
const TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;
/** Limits the output for deeply nested input, whose size would otherwise be quadratic. */
const DEPTH_MAX = 20;

/**
 * Returns the indented text, or `undefined` unless it is a JSON object or array.
 * @param {string} text
 */
export function indentJson(text) {
  if (!/^\s*[{[]/.test(text)) return undefined;
  try {
    JSON.parse(text);
  } catch {
    return undefined;
  }
  let depth = 0;
  const newLine = (/** @type {number} */ change) => {
    depth += change;
    return `\n${"  ".repeat(Math.min(depth, DEPTH_MAX))}`;
  };
  const format = (/** @type {string} */ token) => {
    if (token === "{" || token === "[") return token + newLine(1);
    if (token === "}" || token === "]") return newLine(-1) + token;
    if (token === ",") return token + newLine(0);
    return token === ":" ? ": " : token;
  };
  return (text.match(TOKEN) ?? []).map(format).join("");
}
