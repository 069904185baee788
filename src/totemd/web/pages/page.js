// Logs in with the link's secret, and keeps the view of this address on the page.
"use strict";

const SESSION = "totemd-session";
const AGAIN_S = 3;
const main = document.getElementById("main");
const trouble = document.getElementById("trouble");
const leave = document.getElementById("leave");
const shown = new Map();
let timer;

function ask(path, options = {}) {
  const headers = { Authorization: `Bearer ${localStorage.getItem(SESSION) ?? ""}` };
  return fetch(path, { credentials: "omit", headers, ...options });
}

function tell(text) {
  if (trouble.textContent !== text) trouble.textContent = text;
  trouble.hidden = !text;
}

async function redeem() {
  const link = /^#login=([\w-]+)$/.exec(location.hash);
  if (!link) return;
  // It must stay neither in the history nor on the screen.
  history.replaceState(null, "", location.pathname);
  const answer = await ask("/login", { method: "POST", body: link[1] });
  if (answer.ok) localStorage.setItem(SESSION, (await answer.json()).session);
  else tell(`${(await answer.text()).trim()} For a new link: totemctl web login`);
}

function askForLogin() {
  localStorage.removeItem(SESSION);
  shown.clear();
  leave.hidden = true;
  document.title = "totemd";
  main.replaceChildren(document.getElementById("login").content.cloneNode(true));
}

// Only what has changed is replaced, so that the keyboard's place, what is open and what is marked stay.
function put(text) {
  const view = new DOMParser().parseFromString(text, "text/html").body.firstElementChild;
  const sections = [...view.children];
  if (sections.map((one) => one.id).join() !== [...main.children].map((one) => one.id).join()) {
    shown.clear();
    main.replaceChildren(...sections.map((one) => one.cloneNode()));
  }
  for (const section of sections) {
    const there = document.getElementById(section.id);
    const html = section.outerHTML;
    if (shown.get(section.id) === html || (shown.has(section.id) && isMarked(there))) continue;
    shown.set(section.id, html);
    const place = there.contains(document.activeElement) ? document.activeElement.getAttribute("href") : null;
    for (const open of there.querySelectorAll("details[open]")) {
      section.querySelector(`#${CSS.escape(open.id)}`)?.setAttribute("open", "");
    }
    there.replaceWith(section);
    if (place) section.querySelector(`[href="${CSS.escape(place)}"]`)?.focus();
  }
  document.title = view.dataset.title;
  return Number(view.dataset.refresh);
}

function isMarked(section) {
  const selection = getSelection();
  return !selection.isCollapsed && selection.containsNode(section, true);
}

async function show() {
  clearTimeout(timer);
  let after = AGAIN_S;
  try {
    const answer = await ask(`/view${location.pathname}${location.search}`);
    if (answer.status === 401) return askForLogin();
    if (!answer.ok) throw new Error(`HTTP status ${answer.status}`);
    after = put(await answer.text());
    leave.hidden = false;
    tell("");
  } catch (error) {
    tell(`This view is out of date: the web UI service does not answer (${error.message}). See: systemctl status totemd-web`);
  }
  // Nobody asks for a page that nobody sees.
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
      output.textContent = await (await ask("/run", { method: "POST", body })).text();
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
    command.textContent = "Marked";
  }
  setTimeout(() => (command.textContent = "Copy"), 2000);
});

leave.addEventListener("click", async () => {
  await ask("/logout", { method: "POST" });
  askForLogin();
});

for (const link of document.querySelectorAll("nav a")) {
  if (link.pathname === location.pathname) link.setAttribute("aria-current", "page");
}

// Another link in the same tab loads nothing anew.
addEventListener("hashchange", () => redeem().then(show, show));
redeem().then(show, show);
