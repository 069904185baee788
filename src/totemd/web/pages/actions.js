// The dialog that shows an action's risk, asks for confirmation, sends the request and shows the result.

import { api, pathSegment, request } from "/api.js";

const dialog = document.getElementById("action");
const form = dialog.querySelector("form");
const [title, risk, fields, result, output, close, copy, run] = [
  "title", "risk", "fields", "result", "output", "close", "copy", "run",
].map((name) => document.getElementById(`action-${name}`));

close.onclick = () => dialog.close();
// While a request is in progress the dialog stays open, so that its result is seen.
dialog.oncancel = () => !close.disabled;

function addField(name, text, value) {
  const label = Object.assign(document.createElement("label"), { textContent: text });
  const type = typeof value === "number" ? "number" : "text";
  const input = Object.assign(document.createElement("input"), { name, type, value, autocomplete: "off" });
  input.autocapitalize = "off";
  fields.appendChild(label).append(input);
  return input;
}

// Sends the action's request. Returns a message, and any output for the user to copy.
async function send(action, inputs, agent) {
  if (agent.run) {
    const json = { command: agent.run, nodeid: agent.node ? Number(agent.node) : null };
    return ["The command has ended.", await (await request("POST", "/run", { json })).text()];
  }
  let [method, path] = action.request.split(" ");
  const json = { ...action.body };
  for (const { name, type, value } of inputs) {
    if (path.includes(`{${name}}`)) path = path.replace(`{${name}}`, pathSegment(value));
    else if (value) json[name] = type === "number" ? Number(value) : value;
  }
  const response = await api(method, path, { json, headers: action.headers });
  const reply = response.status === 204 ? {} : await response.json();
  if (reply.ticket) return ["On the new host, run totemctl cluster join and paste this ticket:", reply.ticket];
  const notes = [
    reply.advice,
    ...Object.entries(reply.refused ?? {}).map(([node, reason]) => `Node ${node} refused: ${reason}`),
    ...(reply.silent ?? []).map((node) => `Node ${node} did not reply.`),
    ...(reply.after_restart ?? []).map((key) => `${key} takes effect after a restart.`),
  ];
  return ["Done.", notes.filter(Boolean).join("\n")];
}

// `action` has a title, a risk, a request ("METHOD PATH") and optionally: body, headers, fields, `confirm` (the text
// that the user must type) and `then` (the page to open afterwards). `agent` names a command for `web login --act`.
// Resolves when the dialog is closed, to whether the request succeeded.
export function confirmAction(action, agent = {}) {
  let succeeded = false;
  title.textContent = action.title;
  risk.textContent = action.risk ?? "";
  risk.hidden = !action.risk;
  result.textContent = output.textContent = copy.dataset.copy = "";
  output.hidden = copy.hidden = true;
  close.textContent = "Cancel";
  Object.assign(run, { textContent: "Confirm", className: action.confirm ? "danger" : "primary", hidden: false });
  fields.replaceChildren();
  const inputs = (action.fields ?? []).map((field) => addField(...field));
  const typed = action.confirm && addField("confirmation", `To confirm, type: ${action.confirm}`, "");
  form.oninput = () => {
    run.disabled = close.disabled || Boolean(typed && typed.value.trim() !== action.confirm.trim());
  };
  form.oninput();
  form.onsubmit = async (event) => {
    event.preventDefault();
    run.disabled = close.disabled = true;
    Object.assign(result, { textContent: "Working…", className: "" });
    try {
      [result.textContent, output.textContent] = await send(action, inputs, agent);
      copy.dataset.copy = output.textContent;
      output.hidden = copy.hidden = !output.textContent;
      succeeded = run.hidden = risk.hidden = true;
      fields.replaceChildren();
      close.textContent = "Close";
    } catch (error) {
      Object.assign(result, { textContent: error.message, className: "bad" });
    }
    close.disabled = false;
    form.oninput();
    close.focus();
  };
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => {
      if (succeeded && action.then) location.assign(action.then);
      resolve(succeeded);
    };
  });
}

export async function download(path, name) {
  const response = await api("GET", path);
  const link = document.createElement("a");
  link.download = name ?? /filename="(.*)"/.exec(response.headers.get("Content-Disposition"))[1];
  link.href = URL.createObjectURL(await response.blob());
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
