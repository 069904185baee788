// Builds DOM nodes. Strings become text nodes, so that no value is ever parsed as HTML.

export function element(tag, properties = {}, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  for (const child of children.flat()) if (child) node.append(child);
  return node;
}

// Turns the `backticks` that mark commands in a text into <code>.
export const prose = (text) => text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? element("code", {}, part) : part));

// Returns a box with a heading and a list, or nothing if there are no lines.
export function notice(className, heading, lines) {
  if (!lines.length) return null;
  const list = element("ul", {}, lines.map((line) => element("li", {}, prose(line))));
  return element("div", { className: `card ${className}` }, element("b", {}, heading), list);
}

const LINE_STYLES = { "+": "added", "-": "removed", "@": "faint" };

export function diffLines(unified) {
  const styled = (line) => element("span", { className: LINE_STYLES[line[0]] ?? "" }, line);
  return unified.trimEnd().split("\n").flatMap((line) => [styled(line), "\n"]);
}
