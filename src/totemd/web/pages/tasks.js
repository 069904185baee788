// The list of this tab's long actions. It follows each by its id, on whichever node answers, also after a reload.

import { api, sleep } from "/api.js";
import { element, prose } from "/elements.js";
import { remarks } from "/results.js";

const STORED = "totemd-tasks";
const KEPT_S = 3600;
const DONE_MAX = 3;
const panel = document.getElementById("tasks");
const list = panel.querySelector("ul");

const load = () => JSON.parse(sessionStorage.getItem(STORED) ?? "[]");
const store = (tasks) => sessionStorage.setItem(STORED, JSON.stringify(tasks));

function dismiss(row) {
  store(load().filter(({ id }) => id !== row.dataset.id));
  row.remove();
  panel.hidden = !list.children.length;
}

export function dismissTasks() {
  [...list.children].forEach(dismiss);
  store([]);
}

// Returns the task's state, the state's style, and the nodes that explain it.
async function ask(task) {
  try {
    const response = await api("GET", `/tasks/${task.id}`);
    const reply = response.status === 204 ? {} : await response.json();
    if (response.status === 202) return ["running", "", prose((task.progress = reply.progress))];
    return ["done", "good", remarks(reply, response.headers)];
  } catch (error) {
    if ([404, 504].includes(error.status) && !error.isReplayed) return ["unknown", "warning", prose(error.message)];
    if (error.isReplayed) return [...(error.status === 504 ? ["unknown", "warning"] : ["failed", "bad"]), prose(error.message)];
    const text = `The cluster does not answer.${task.progress ? ` Last step: ${task.progress}` : ""}`;
    return [Date.now() < task.began + 1000 * KEPT_S ? "running" : "unknown", "warning", prose(text)];
  }
}

// A button that sends the request which ends the task. The task's own result then says what has happened.
function cancelButton(task) {
  const button = element("button", { type: "button", ariaLabel: `Cancel: ${task.title}` }, "Cancel");
  const answer = element("span");
  button.onclick = async () => {
    button.disabled = true;
    try {
      const { changed } = await (await api(...task.cancel.split(" "))).json();
      answer.textContent = changed ? "" : "There is nothing to cancel at the moment.";
    } catch (error) {
      answer.replaceChildren(...prose(error.message));
    }
    button.disabled = false;
  };
  return element("p", {}, button, " ", answer);
}

async function follow(task) {
  const [mark, details] = [element("span", { className: "mark" }, "running"), element("div")];
  const button = element("button", { type: "button", ariaLabel: `Dismiss: ${task.title}` }, "Dismiss");
  const cancel = task.cancel ? cancelButton(task) : element("span");
  const row = element("li", {}, element("div", {}, mark, " ", element("b", {}, task.title), details, cancel), button);
  row.dataset.id = task.id;
  button.onclick = () => dismiss(row);
  list.prepend(row);
  panel.hidden = false;
  for (let pauseS = 0.25; row.isConnected; pauseS = Math.min(1, 2 * pauseS)) {
    const [state, style, nodes] = await ask(task);
    const next = element("div", {}, nodes);
    // A screen reader reads out every change.
    if (next.textContent !== details.textContent) details.replaceChildren(next);
    if (mark.textContent !== state) mark.textContent = state;
    mark.className = `mark ${style}`;
    row.dataset.state = state;
    if (state !== "running") {
      cancel.remove();
      [...list.querySelectorAll("[data-state=done]")].slice(DONE_MAX).forEach(dismiss);
      return state;
    }
    await sleep(pauseS);
  }
}

// Lists a change that the server has accepted. Resolves to "done", "failed" or "unknown", unless it is dismissed.
export async function addTask(id, title, cancel) {
  const task = { id, title, cancel, began: Date.now() };
  store([...load(), task]);
  const ended = follow(task);
  panel.scrollIntoView({ block: "nearest" });
  const state = await ended;
  document.dispatchEvent(new Event("taskend"));
  return state;
}

export function resumeTasks() {
  store(load().filter(({ began }) => Date.now() < began + 1000 * KEPT_S));
  if (!list.children.length) load().forEach(follow);
}
