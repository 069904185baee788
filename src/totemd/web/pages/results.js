// Renders the replies of the API in a dialog.

import { diffLines, element, notice, prose } from "/elements.js";

const NAMES_MAX = 8;

function abbreviated(names) {
  const omitted = names.length - NAMES_MAX;
  return names.slice(0, NAMES_MAX).join(", ") + (omitted > 0 ? ` and ${omitted} more` : "");
}

// Turns the texts of several nodes into one "NODES: TEXT" for each different text.
function byText(nodes, textsOf) {
  const names = new Map();
  for (const node of nodes) {
    for (const text of [textsOf(node)].flat().filter(Boolean)) names.set(text, [...(names.get(text) ?? []), node.name]);
  }
  return [...names].map(([text, those]) => `${abbreviated(those)}: ${text}`);
}

// What `totemctl service add --dry-run` prints.
export function servicePreview({ changed, preview, warnings }) {
  if (!changed) return [notice("", "Nothing would change", ["The service already has these settings."])];
  if (!preview) return [notice("good", "What will happen", ["The settings change without a restart."])];
  const unitText = (unit) => (unit.origin ? `${unit.name} (${unit.origin})` : unit.name);
  const effects = [
    ...byText(preview.nodes, (node) => node.units.map(unitText).join(", ")).map((line) => `Manages on ${line}`),
    ...preview.addresses.map((address) => `Adds on the owner: ${address}`),
    ...preview.nodes.filter((node) => node.nodeid === preview.adopt).map((node) => `Keeps running on ${node.name}, without a restart`),
    ...byText(preview.nodes, (node) => [...node.stops, ...(node.stopped_payloads ?? [])].join(", ")).map((line) => `Stops on ${line}`),
    preview.failover,
    ...(preview.failed_check ?? []),
  ];
  return [
    notice("critical", "Objections of the nodes", preview.refusals),
    notice("good", "What will happen", effects),
    notice("warning", "Warnings", warnings.filter((text) => !preview.refusals.some((one) => text.endsWith(one)))),
  ];
}

// What `totemctl service move --dry-run` prints.
export function movePreview({ plan, warnings }) {
  const texts = (hasReason) => plan.filter(({ reason }) => Boolean(reason) === hasReason).map(({ text }) => text);
  if (!plan.length) return [notice("", "What will happen", ["No move would begin."])];
  return [notice("warning", "Not live", texts(true)), notice("good", "What will happen", texts(false)), notice("warning", "Warnings", warnings)];
}

// For actions that only read: each turns the reply into a `message`, or `nodes` to show.
export const DISPLAYS = {
  checks({ findings }) {
    const lines = (...verdicts) =>
      findings
        .filter(({ verdict }) => verdicts.includes(verdict))
        .map(({ check, text, remedy }) => `${check}: ${text}${remedy && `. To do: ${remedy}`}`);
    const passed = element("details", {}, element("summary", {}, "Passed checks"), element("ul", {}, lines("ok").map((line) => element("li", {}, line))));
    const problems = lines("PROBLEM");
    return {
      message: problems.length ? "" : "The test found no problem.",
      nodes: [notice("critical", "Problems", problems), notice("warning", "Advice", lines("advice")), notice("", "Not checked", lines("unknown")), passed],
    };
  },
  diff({ diff, binary, to_author: author }) {
    const same = binary ? "These are not text files, so their lines cannot be compared." : "The contents are the same.";
    return { nodes: [author && element("p", {}, `Changed by ${author}.`), diff ? element("pre", { tabIndex: 0 }, diffLines(diff)) : element("p", {}, same)] };
  },
};

// What the user must know after an operation has succeeded.
export function remarks(reply, headers) {
  const warnings = [
    ...(reply.warnings ?? JSON.parse(headers.get("Totemd-Warnings") ?? "[]")),
    ...Object.entries(reply.refused ?? {}).map(([node, reason]) => `Node ${node} refused: ${reason}`),
    ...(reply.secrets ?? []).map((path) => `Replace the secret in ${path}: the removed node may have seen it.`),
    ...(reply.silent ?? []).map((node) => `Node ${node} did not reply.`),
    ...(reply.after_restart ?? []).map((key) => `${key} takes effect after a restart.`),
  ];
  const texts = [reply.advice, ...(reply.outcomes ?? [])].filter(Boolean);
  return [notice("warning", "Warnings", warnings), ...texts.map((text) => element("p", {}, prose(text)))];
}
