// The editor for the configuration and for shared files. Saving never overwrites a concurrent change.

import { confirmAction } from "/actions.js";
import { api, pathSegment } from "/api.js";
import { diffLines } from "/elements.js";

const dialog = document.getElementById("editor");
const [title, nameField, name, text, diff, result, close, check, save] = [
  "title", "name-field", "name", "text", "diff", "result", "close", "check", "save",
].map((part) => document.getElementById(`editor-${part}`));
let original = "";

const isModified = () => dialog.open && text.value !== original;
dialog.oncancel = () => !close.disabled && (!isModified() || confirm("Discard your changes?"));
close.onclick = () => dialog.oncancel() && dialog.close();
addEventListener("beforeunload", (event) => isModified() && event.preventDefault());

function report(message, className = "") {
  Object.assign(result, { textContent: message, className });
}

const reportingErrors = (handler) => () => handler().catch((error) => report(error.message, "bad"));

// Puts `content` into the editor. Returns a function that reads it back with its original line ends.
function load(content) {
  text.value = content;
  original = text.value;
  const read = () => (content.includes("\r") ? text.value.replaceAll("\n", "\r\n") : text.value);
  if (read() !== content) throw new Error("This text has mixed line ends, which the editor would change.");
  return read;
}

function showDiff(unified) {
  diff.hidden = !unified;
  diff.replaceChildren(...diffLines(unified));
}

async function editConfiguration() {
  const active = await (await api("GET", "/configuration")).json();
  const read = load(active.text);
  save.textContent = "Apply…";
  text.oninput = () => {
    save.disabled = diff.hidden = true;
    report("Validate the change to apply it.");
  };
  text.oninput();
  check.onclick = reportingErrors(async () => {
    report("Validating on all members…");
    const json = { text: read() };
    const checked = await (await api("POST", "/configuration/validate", { json })).json();
    if (json.text !== read()) return;
    showDiff(checked.diff);
    if (checked.base_version !== active.version) {
      throw new Error("Someone else has changed the configuration. Copy your changes, and open the editor again.");
    }
    if (!checked.valid) throw new Error(checked.problem);
    const later = checked.after_restart.length ? ` Takes effect after a restart: ${checked.after_restart.join(", ")}.` : "";
    const warnings = checked.warnings.map((warning) => ` Warning: ${warning}.`).join("");
    report(checked.diff ? `Valid on all members.${later}${warnings}` : "Nothing has changed.", warnings ? "care" : "");
    save.disabled = !checked.diff;
  });
  save.onclick = async () => {
    const edited = text.value;
    const applied = await confirmAction({
      title: "Apply the configuration",
      risk: "The change takes effect on all nodes at once. If quorum is then lost, the change is rolled back, unless it affects votes, quorum options or keys.",
      request: "PUT /configuration",
      headers: { "If-Match": `"${active.version}"` },
      body: { text: read() },
      fields: [{ name: "comment", kind: "text", label: "Comment for the history" }],
      confirm: "apply",
      long: true,
      // The edits must not be lost.
      failed: () => text.value === edited && dialog.showModal(),
    });
    if (applied) dialog.close();
  };
}

async function editFile({ file, directory }) {
  const response = file && (await api("GET", `/files${file}`));
  const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
  const read = load(file ? decoder.decode(await response.arrayBuffer()) : "");
  const headers = file ? { "If-Match": response.headers.get("ETag") } : { "If-None-Match": "*" };
  Object.assign(save, { textContent: "Save", disabled: false });
  text.oninput = null;
  save.onclick = reportingErrors(async () => {
    const path = `/files${file ?? directory + pathSegment(name.value)}`;
    // Text that was typed during the request would be lost when the editor closes.
    const setBusy = (busy) => (text.readOnly = save.disabled = close.disabled = busy);
    setBusy(true);
    await api("PUT", path, { body: read(), headers }).finally(() => setBusy(false));
    dialog.close();
  });
}

// `target` has a title, and the URL-encoded path of a `file` to edit or of a `directory` in which to create one.
// With neither, the configuration is edited. Resolves when the editor is closed.
export async function openEditor(target) {
  title.textContent = target.title;
  name.value = "";
  nameField.hidden = !target.directory;
  check.hidden = Boolean(target.file ?? target.directory);
  showDiff("");
  report("");
  await (check.hidden ? editFile(target) : editConfiguration());
  text.setSelectionRange(0, 0);
  dialog.showModal();
  await new Promise((resolve) => (dialog.onclose = resolve));
}
