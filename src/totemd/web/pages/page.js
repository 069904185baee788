// Logs in with the secret from the login link, then loads the view for the current URL and refreshes it.
"use strict";

const SESSION = "totemd-session";
const RETRY_S = 3;
const main = document.getElementById("main");
const errorBanner = document.getElementById("trouble");
const logoutButton = document.getElementById("leave");
const shown = new Map();
let timer;

function request(path, options = {}) {
  const headers = { Authorization: `Bearer ${localStorage.getItem(SESSION) ?? ""}` };
  return fetch(path, { credentials: "omit", headers, ...options });
}

function showError(text) {
  if (errorBanner.textContent !== text) errorBanner.textContent = text;
  errorBanner.hidden = !text;
}

async function redeem() {
  const link = /^#login=([\w-]+)$/.exec(location.hash);
  if (!link) return;
  // Remove the secret from the address bar and the browser history.
  history.replaceState(null, "", location.pathname);
  const answer = await request("/login", { method: "POST", body: link[1] });
  if (answer.ok) localStorage.setItem(SESSION, (await answer.json()).session);
  else showError(`${(await answer.text()).trim()} For a new link: totemctl web login`);
}

function askForLogin() {
  localStorage.removeItem(SESSION);
  shown.clear();
  logoutButton.hidden = true;
  document.title = "totemd";
  main.replaceChildren(document.getElementById("login").content.cloneNode(true));
}

// Replace only the changed sections, to preserve keyboard focus, open <details> and selected text.
function render(text) {
  const view = new DOMParser().parseFromString(text, "text/html").body.firstElementChild;
  const sections = [...view.children];
  if (sections.map((one) => one.id).join() !== [...main.children].map((one) => one.id).join()) {
    shown.clear();
    main.replaceChildren(...sections.map((one) => one.cloneNode()));
  }
  for (const section of sections) {
    const current = document.getElementById(section.id);
    const html = section.outerHTML;
    if (shown.get(section.id) === html || (shown.has(section.id) && hasSelection(current))) continue;
    shown.set(section.id, html);
    const focusedLink = current.contains(document.activeElement) ? document.activeElement.getAttribute("href") : null;
    for (const open of current.querySelectorAll("details[open]")) {
      section.querySelector(`#${CSS.escape(open.id)}`)?.setAttribute("open", "");
    }
    current.replaceWith(section);
    if (focusedLink) section.querySelector(`[href="${CSS.escape(focusedLink)}"]`)?.focus();
  }
  document.title = view.dataset.title;
  return Number(view.dataset.refresh);
}

function hasSelection(section) {
  const selection = getSelection();
  return !selection.isCollapsed && selection.containsNode(section, true);
}

async function show() {
  clearTimeout(timer);
  let after = RETRY_S;
  try {
    const answer = await request(`/view${location.pathname}${location.search}`);
    if (answer.status === 401) return askForLogin();
    if (!answer.ok) throw new Error(`HTTP status ${answer.status}`);
    after = render(await answer.text());
    logoutButton.hidden = false;
    showError("");
  } catch (error) {
    showError(`This view is out of date: the web UI service does not answer (${error.message}). See: systemctl status totemd-web`);
  }
  // Do not poll while the tab is hidden.
  if (after && !document.hidden) timer = setTimeout(show, after * 1000);
}

document.addEventListener("visibilitychange", () => document.hidden || show());

const dialog = document.getElementById("run");
const [runIt, output] = ["run-it", "run-output"].map((id) => document.getElementById(id));

document.addEventListener("click", (event) => {
  const chosen = event.target.closest("[data-run]")?.dataset;
  if (!chosen) return;
  document.getElementById("run-command").textContent = chosen.command;
  document.getElementById("run-risk").textContent = `Risk: ${chosen.risk}`;
  output.hidden = true;
  runIt.disabled = false;
  runIt.onclick = async () => {
    runIt.disabled = true;
    output.hidden = false;
    output.textContent = "Running ...";
    const body = JSON.stringify({ command: chosen.run, nodeid: chosen.node ? Number(chosen.node) : null });
    try {
      output.textContent = await (await request("/run", { method: "POST", body })).text();
    } catch (error) {
      output.textContent = `The outcome is unknown: ${error.message}`;
    }
  };
  dialog.showModal();
});

document.getElementById("run-close").addEventListener("click", () => dialog.close());

document.addEventListener("click", async (event) => {
  const command = event.target.closest("[data-copy]");
  if (!command) return;
  try {
    await navigator.clipboard.writeText(command.dataset.copy);
    command.textContent = "Copied";
  } catch {
    getSelection().selectAllChildren(command.previousElementSibling);
    command.textContent = "Selected";
  }
  setTimeout(() => (command.textContent = "Copy"), 2000);
});

logoutButton.addEventListener("click", async () => {
  await request("/logout", { method: "POST" });
  askForLogin();
});

for (const link of document.querySelectorAll("nav a")) {
  if (link.pathname === location.pathname) link.setAttribute("aria-current", "page");
}

// Opening another login link in this tab changes only the fragment, which does not reload the page.
addEventListener("hashchange", () => redeem().then(show, show));
redeem().then(show, show);
