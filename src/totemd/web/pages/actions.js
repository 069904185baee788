// The dialog that shows an action's risk, asks for its arguments, previews it, sends the request and shows the result.

import { api, newId, pathSegment, request } from "/api.js";
import { prose } from "/elements.js";
import { showFields } from "/fields.js";
import { DISPLAYS, movePreview, remarks, servicePreview } from "/results.js";
import { addTask } from "/tasks.js";

const dialog = document.getElementById("action");
const form = dialog.querySelector("form");
const [title, summary, risk, inputs, details, confirmation, result, output, close, copy, run] = [
  "title", "summary", "risk", "fields", "details", "confirmation", "result", "output", "close", "copy", "run",
].map((name) => document.getElementById(`action-${name}`));

close.onclick = () => dialog.close();
// While a request is in progress the dialog stays open, so that its result is seen.
dialog.oncancel = () => !close.disabled;
// The browser cannot point at an invalid input while it is folded away.
form.addEventListener("invalid", (event) => event.target.closest("details")?.setAttribute("open", ""), true);

function show(node, text) {
  node.replaceChildren(...prose(text ?? ""));
  node.hidden = !text;
}

// Sends the action's request with the values of its fields, and returns the response.
function send(action, fields, query, task) {
  let [method, path] = action.request.split(" ");
  const options = { json: { ...action.body }, headers: action.headers, task };
  const parameters = new URLSearchParams(query);
  for (const field of fields) {
    const value = field.read();
    // A PATCH must not undo what someone else has changed in other fields meanwhile.
    if (value === undefined || (method === "PATCH" && !field.isChanged())) continue;
    if (field.kind === "file") Object.assign(options, { json: null, body: value });
    if (path.includes(`{${field.name}}`)) path = path.replace(`{${field.name}}`, pathSegment(value.name ?? value));
    else if (field.location === "query") parameters.append(field.name, value);
    else if (options.json) options.json[field.name] = value;
  }
  if (method === "GET") options.json = null;
  return api(method, [path, `${parameters}`].filter(Boolean).join(path.includes("?") ? "&" : "?"), options);
}

// Carries out the action. Returns a `message`, and optionally `nodes` to show and `text` for the user to copy.
async function carryOut(action, fields, query) {
  if (action.run) {
    const response = await request("POST", "/run", { json: action.run });
    return { message: "The command has ended.", text: await response.text() };
  }
  const response = await send(action, fields, query);
  if (response.headers.has("Content-Disposition")) return { message: `Downloaded ${await save(response)}.` };
  const reply = response.status === 204 ? {} : await response.json();
  if (action.shows) return DISPLAYS[action.shows](reply);
  const [key, message] = action.reveals ?? [];
  return { message: message ?? "Done.", nodes: remarks(reply, response.headers), text: reply[key] };
}

// `action` has a title, a request ("METHOD PATH") or a command for `web login --act` to `run`, and optionally:
// summary, risk, body, headers, fields, verb (the label of the button), confirm (the text that the user must type),
// previews (a dry run comes first: of a service's settings, or of a "move"), reveals (the key of a secret in the reply,
// and a message), shows (one of DISPLAYS), long (it continues in the list of tasks), failed (called if it fails there),
// cancel (the request that ends it there), and `then` (the page to open afterwards).
// Resolves when the dialog is closed, to whether the request succeeded or became a task.
export function confirmAction(action) {
  let [succeeded, previewed, query] = [false, !action.previews, {}];
  const fields = showFields(inputs, action.fields ?? []);
  let typed;

  function offer(verb, word) {
    const label = `To confirm, type: ${word}`;
    [typed] = showFields(confirmation, word ? [{ name: "confirmation", kind: "text", label, word }] : []);
    Object.assign(run, { textContent: verb, className: word ? "danger" : "primary", hidden: false });
    updateButton();
  }
  function updateButton() {
    run.disabled = close.disabled || Boolean(typed && typed.read() !== typed.word.trim());
  }
  function begin() {
    details.replaceChildren();
    result.textContent = "";
    previewed = !action.previews;
    offer(previewed ? (action.verb ?? "Confirm") : "Preview", previewed && action.confirm);
  }
  async function preview() {
    const isMove = action.previews === "move";
    const reply = await (await send(action, fields, isMove ? { dry_run: true } : { dry_run: true, force: true })).json();
    const force = Boolean(reply.preview?.refusals.length);
    details.replaceChildren(...(isMove ? movePreview : servicePreview)(reply).filter(Boolean));
    result.textContent = "Nothing has been changed yet.";
    [previewed, query] = [reply.changed, force ? { force } : {}];
    if (previewed) offer(force ? `${action.verb} anyway` : action.verb, force && "force");
  }
  async function handOver() {
    const id = newId();
    const response = await send(action, fields, query, id).catch((error) => {
      if (!error.isReplayed) throw error;
    });
    succeeded = true;
    dialog.close();
    // The server has answered with the result, without a task.
    if (response && response.status !== 202 && !response.headers.has("Idempotent-Replayed")) return;
    addTask(id, action.title, action.cancel).then((state) => {
      if (state === "failed") action.failed?.();
      if (state === "done" && action.then && !document.querySelector("dialog[open]")) location.assign(action.then);
    });
  }
  async function finish() {
    if (action.long) return handOver();
    const { message = "", nodes = [], text } = await carryOut(action, fields, query);
    result.textContent = message;
    details.replaceChildren(...nodes.filter(Boolean));
    output.textContent = copy.dataset.copy = text ?? "";
    output.hidden = copy.hidden = !text;
    succeeded = run.hidden = risk.hidden = summary.hidden = true;
    inputs.replaceChildren();
    confirmation.replaceChildren();
    close.textContent = "Close";
  }

  title.textContent = action.title;
  show(summary, action.summary);
  show(risk, action.risk);
  output.hidden = copy.hidden = true;
  close.textContent = "Cancel";
  dialog.classList.toggle("wide", Boolean(action.previews ?? action.shows));
  begin();
  inputs.oninput = action.previews ? begin : null;
  form.oninput = updateButton;
  form.onsubmit = async (event) => {
    event.preventDefault();
    // The fields are frozen too: a preview must describe the values that are then sent.
    run.disabled = close.disabled = inputs.inert = true;
    Object.assign(result, { textContent: previewed ? "Working…" : "Asking the nodes…", className: "" });
    try {
      await (previewed ? finish() : preview());
    } catch (error) {
      result.replaceChildren(...prose(error.message));
      result.className = "bad";
    }
    close.disabled = inputs.inert = false;
    updateButton();
    (succeeded ? close : run.disabled ? confirmation.querySelector("input") : run).focus();
  };
  dialog.showModal();
  if (action.shows && !fields.length && !action.risk) form.requestSubmit();
  return new Promise((resolve) => {
    dialog.onclose = () => {
      // A token or ticket does not stay in the page.
      output.textContent = copy.dataset.copy = "";
      if (succeeded && action.then && !action.long) location.assign(action.then);
      resolve(succeeded);
    };
  });
}

// Saves the body of a response as a file, and returns the file's name.
export async function save(response, name) {
  const link = document.createElement("a");
  link.download = name ?? /filename="(.*)"/.exec(response.headers.get("Content-Disposition"))[1];
  link.href = URL.createObjectURL(await response.blob());
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
  return link.download;
}
