// Updates the page in place, so that a refresh keeps the focus, scroll positions, selected text and open <details>.

// A button that now stands for another action must not inherit the focus.
const key = (node) => [node.nodeName, node.id, node.dataset?.action, node.dataset?.edit].join();

export function patchChildren(current, wanted) {
  const unused = new Map();
  for (const node of current.childNodes) {
    if (!unused.has(key(node))) unused.set(key(node), []);
    unused.get(key(node)).push(node);
  }
  const children = [...wanted.childNodes].map((node) => patch(unused.get(key(node))?.shift(), node));
  for (const node of [...unused.values()].flat()) node.remove();
  const focused = document.activeElement;
  children.forEach((node, index) => {
    if (current.childNodes[index] !== node) current.insertBefore(node, current.childNodes[index] ?? null);
  });
  if (focused !== document.activeElement) focused.focus({ preventScroll: true });
}

// Makes `current` equal to `wanted`, and returns the node to display.
function patch(current, wanted) {
  if (!current) return wanted;
  if (current.isEqualNode(wanted)) return current;
  if (current.nodeType !== Node.ELEMENT_NODE) return Object.assign(current, { data: wanted.data });
  for (const name of new Set([...current.getAttributeNames(), ...wanted.getAttributeNames()])) {
    if (name === "open") continue;
    if (wanted.hasAttribute(name)) current.setAttribute(name, wanted.getAttribute(name));
    else current.removeAttribute(name);
  }
  patchChildren(current, wanted);
  return current;
}
