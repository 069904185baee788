// Logs in, loads the view for the current URL, refreshes it, and dispatches clicks on its buttons.

import { confirmAction, save } from "/actions.js";
import { api, hasSession, logIn, logOut, request } from "/api.js";
import { openEditor } from "/editor.js";
import { showLog } from "/logs.js";
import { patchChildren } from "/patch.js";
import { dismissTasks, resumeTasks } from "/tasks.js";

const RETRY_S = 3;
const TYPING_MS = 150;
const SESSION_RETRY_S = 60;
const [main, banner, session, user] = ["main", "trouble", "session", "user"].map((id) => document.getElementById(id));
let timer;
let refreshes = 0;
let loggedInAt = 0;

function showError(text) {
  if (banner.textContent !== text) banner.textContent = text;
  banner.hidden = !text;
}

async function start(secret) {
  try {
    if (secret) await logIn(secret);
    showError("");
  } catch (error) {
    showError(`Login failed: ${error.message}`);
  }
  await refresh();
}

function startFromLink() {
  const secret = /^#login=([\w-]+)$/.exec(location.hash)?.[1];
  // Remove the secret from the address bar and the browser history.
  if (secret) history.replaceState(null, "", location.pathname);
  return start(secret);
}

function askForLogin() {
  if (document.getElementById("login-form")) return;
  session.hidden = true;
  document.title = "totemd";
  if (main.classList.contains("stale")) showError("");
  main.classList.remove("stale");
  main.replaceChildren(document.getElementById("login").content.cloneNode(true));
  main.firstElementChild.onsubmit = (event) => {
    event.preventDefault();
    const token = event.target.token.value.trim();
    if (token.startsWith("totemdt")) start(token);
    else showError("This is not an API token. Create one with: totemctl token create");
  };
}

async function refresh(headers = {}) {
  const number = ++refreshes;
  const query = location.search;
  let intervalS = RETRY_S;
  try {
    const response = await request("GET", `/view${location.pathname}${query}`, { headers });
    const view = new DOMParser().parseFromString(await response.text(), "text/html").body.firstElementChild;
    // The user has typed on, and another request follows.
    if (query !== location.search) return;
    const isFirst = session.hidden;
    patchChildren(main, view);
    // The browser looked for the fragment's target before the view was there.
    if (isFirst) document.getElementById(location.hash.slice(1))?.scrollIntoView();
    if (isFirst) resumeTasks();
    document.title = view.dataset.title;
    user.textContent = view.dataset.user;
    intervalS = Number(view.dataset.refresh);
    session.hidden = false;
    loggedInAt = Date.now();
    if (main.classList.contains("stale")) showError("");
    main.classList.remove("stale");
  } catch (error) {
    // A later request has taken over, possibly to another node.
    if (number !== refreshes) return;
    if (error.status === 401) {
      askForLogin();
      // A node that has just taken the address over may not be able to read the session yet.
      if (!hasSession() || Date.now() > loggedInAt + 1000 * SESSION_RETRY_S) return;
    } else {
      loggedInAt = Date.now();
      main.classList.add("stale");
      showError(`This view is out of date (${error.message}). See: systemctl status totemd-web`);
    }
  }
  clearTimeout(timer);
  // Do not poll while the tab is hidden.
  if (intervalS && !document.hidden) timer = setTimeout(refresh, intervalS * 1000);
}

// The server must not answer with a state from before the action.
const refreshAfterAction = () => refresh({ "Totemd-After-Action": "1" });

async function copy(button) {
  await navigator.clipboard.writeText(button.dataset.copy);
  const label = button.textContent;
  if (label !== "Copied") setTimeout(() => (button.textContent = label), 2000);
  button.textContent = "Copied";
}

document.addEventListener("click", async (event) => {
  const button = event.target.closest("button");
  if (!button) return;
  const section = button.closest("main [id]");
  try {
    if (button.dataset.copy) return await copy(button);
    if (button.dataset.download) return await save(await api("GET", button.dataset.download), button.dataset.name);
    const action = JSON.parse(button.dataset.action ?? null);
    if (action?.log) return showLog(action);
    if (action) await confirmAction(action);
    else if (button.dataset.edit) await openEditor(JSON.parse(button.dataset.edit));
    else if (button.id === "logout") await logOut().finally(dismissTasks);
    else return;
    await refreshAfterAction();
    // If the action has made its own button disappear, the keyboard continues nearby.
    if (document.activeElement === document.body) (section?.isConnected && section.querySelector("button, a") || main).focus();
  } catch (error) {
    showError(error.message);
  }
});

document.addEventListener("input", ({ target }) => {
  if (target.id !== "search") return;
  history.replaceState(null, "", `?${new URLSearchParams({ q: target.value })}`);
  clearTimeout(timer);
  timer = setTimeout(refresh, TYPING_MS);
});

for (const link of document.querySelectorAll("nav a")) {
  if ([location.pathname, `${location.pathname}s`].includes(link.pathname)) link.setAttribute("aria-current", "page");
}

document.addEventListener("taskend", refreshAfterAction);
document.addEventListener("visibilitychange", () => document.hidden || refresh());
// Opening another login link in this tab changes only the fragment, which does not reload the page.
addEventListener("hashchange", () => location.hash.startsWith("#login=") && startFromLink());
startFromLink();
