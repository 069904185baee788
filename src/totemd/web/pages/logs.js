// The dialog that shows the end of a unit's log, and follows it.
//
// Each reply replaces the text, so the page never holds more than the chosen number of lines.

import { api } from "/api.js";
import { prose } from "/elements.js";
import { showFields } from "/fields.js";

const INTERVAL_S = 2;
// The lines travel over the ring, so a longer log is read less often.
const LINES_PER_S = 100;
const RETRY_S = 10;
// A little more than the server waits for a node.
const REPLY_S = 30;
// Asking again would get the same refusal.
const FINAL_STATUSES = [400, 401, 403];

const dialog = document.getElementById("log");
const [title, failure, saved, choice, unitField, count, follow, text, state, copy, close] = [
  "title", "failure", "saved", "choice", "unit", "lines", "follow", "text", "state", "copy", "close",
].map((name) => document.getElementById(`log-${name}`));

// The open dialog's `path` in the API and its `unit` field. Without a path, there are only saved lines.
let source = null;
// What has become of the last request: its `error`, or whether its reply `isEmpty`. Null before the first reply.
let last = null;
let requests = 0;
let timer;
// The scroll position at which the text was last at its end. A box that merely shrinks keeps it.
let endTop = 0;

const isAtEnd = () => text.scrollHeight - text.scrollTop - text.clientHeight <= 4;

// Whether new text would take away what the user is looking at.
function isReading() {
  const selection = getSelection();
  const isSelecting = text.matches(":active") || (!selection.isCollapsed && selection.containsNode(text, true));
  return isSelecting || (text.scrollTop < endTop && !isAtEnd());
}

const mayFollow = () => follow.checked && !document.hidden && !isReading();

function describe() {
  if (!source?.path || !last) return;
  const isFinal = FINAL_STATUSES.includes(last.error?.status);
  let message = "Following.";
  if (!follow.checked || isFinal) message = "Not following.";
  else if (isReading()) message = "Paused while you scroll back or select text.";
  else if (last.error) message = `Trying again every ${RETRY_S} s.`;
  if (last.error) message = `${last.error.message.replace(/\.$/, "")}. ${message}`;
  else if (last.isEmpty) message = `The journal gave no lines. ${message}`;
  state.className = last.error ? "bad" : "";
  // A screen reader would repeat a status that is written again.
  if (state.textContent !== message.replaceAll("`", "")) state.replaceChildren(...prose(message));
}

function showLines(box, lines) {
  const joined = lines.join("\n");
  if (box.textContent !== joined) box.textContent = joined;
  box.scrollTop = box.scrollHeight;
  if (box === text) endTop = text.scrollTop;
  copy.dataset.copy = [saved.textContent, text.textContent].filter(Boolean).join("\n\n");
}

function schedule() {
  const delayS = last.error ? RETRY_S : Math.max(INTERVAL_S, count.value / LINES_PER_S);
  timer = setTimeout(() => (mayFollow() ? load() : schedule()), 1000 * delayS);
}

// With `isWanted`, the user has asked for this text, so it replaces what they are reading.
async function load(isWanted = false) {
  clearTimeout(timer);
  const number = ++requests;
  const query = new URLSearchParams({ unit: source.unit.read() ?? "", lines: count.value });
  const { lines, error } = await api("GET", `${source.path}?${query}`, { withinS: REPLY_S })
    .then((response) => response.json())
    .catch((error) => ({ error }));
  // The dialog has been closed, or shows something else.
  if (number !== requests) return;
  last = { error, isEmpty: lines?.length === 0 };
  // A journal that is slow gives no lines. The earlier ones stay.
  if (lines?.length && (isWanted || mayFollow())) showLines(text, lines);
  describe();
  if (!FINAL_STATUSES.includes(error?.status)) schedule();
}

function startAnew() {
  last = null;
  showLines(text, []);
  Object.assign(state, { textContent: "Reading…", className: "" });
  load(true);
}

async function loadSaved(action) {
  const mine = source;
  const lines = await api("GET", action.failure.path)
    .then((response) => response.json())
    .then(({ nodes }) => nodes.find((node) => node.nodeid === action.failure.nodeid)?.log ?? [])
    .catch((error) => [`The saved lines cannot be read: ${error.message}`]);
  if (source === mine) showLines(saved, lines.length ? lines : ["No lines were saved."]);
}

function forget() {
  clearTimeout(timer);
  requests++;
  source = null;
  text.textContent = saved.textContent = state.textContent = copy.dataset.copy = "";
}

// `action` has a title and a request. With one of `fields`, which chooses the unit, that request reads the journal.
// `failure` has the `path` of a service and a `nodeid`, whose saved lines are then shown too.
export function showLog(action) {
  forget();
  choice.reset();
  const [unit] = showFields(unitField, action.fields ?? []);
  source = { unit, path: unit && action.request.split(" ")[1] };
  title.textContent = action.title;
  failure.hidden = !action.failure;
  choice.hidden = text.hidden = !unit;
  dialog.showModal();
  if (action.failure) loadSaved(action);
  if (unit) startAnew();
}

choice.onsubmit = (event) => event.preventDefault();
unitField.onchange = startAnew;
count.onchange = () => load(true);
follow.onchange = () => (follow.checked ? load(true) : describe());
text.onscroll = () => {
  if (isAtEnd()) endTop = text.scrollTop;
  describe();
};
document.addEventListener("selectionchange", describe);
close.onclick = () => dialog.close();
// The event comes late, and another log may be open by then.
dialog.onclose = () => dialog.open || forget();
