// The browser's session, and requests to the server.

const SESSION = "totemd-session";
// How long to wait for a reply that involves no work. It never comes if the address has moved to another node.
const PROMPT_S = 8;
// How long a change is sent again. A cluster that has been shut down meanwhile would no longer know its id.
const REPEAT_S = 30;

export const sleep = (seconds) => new Promise((resolve) => setTimeout(resolve, 1000 * seconds));
export const hasSession = () => localStorage.getItem(SESSION) !== null;

// A view must soon be marked as out of date. The API answers within 100 s, but a backup can take much longer.
const timeoutS = (path) => (path.startsWith("/api/v1/tasks/") ? PROMPT_S : path.startsWith("/view") ? 20 : path === "/api/v1/backup" ? 3600 : 120);

// Returns the response. Throws an Error with the server's message and `status` if the request fails.
export async function request(method, path, { body, json, headers, withinS = timeoutS(path) } = {}) {
  const response = await fetch(path, {
    method,
    credentials: "omit",
    // With the cache, a request would queue behind an earlier one whose reply is lost.
    cache: "no-store",
    body: json ? JSON.stringify(json) : body,
    headers: { Authorization: `Bearer ${localStorage.getItem(SESSION) ?? ""}`, ...headers },
    signal: AbortSignal.timeout(1000 * withinS),
  }).catch((error) => {
    throw new Error(`${method === "GET" ? "No reply" : "The outcome is unknown"}: ${error.message}`);
  });
  if (response.ok) return response;
  const isJson = response.headers.get("Content-Type") === "application/json";
  const { error: message, code } = isJson ? await response.json() : { error: (await response.text()).trim() };
  const isReplayed = response.headers.has("Idempotent-Replayed");
  const conflict = headers?.["If-None-Match"] ? "This name is already in use." : "Someone else has changed this in the meantime.";
  throw Object.assign(new Error(response.status === 412 ? conflict : message), { status: response.status, code, isReplayed });
}

// crypto.randomUUID() is missing on pages without HTTPS.
export const newId = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

// A change has an id, so it is safe to send it again when a reply is lost. With `task` as its id, it is answered first.
export async function api(method, path, { task, ...options } = {}) {
  if (method === "GET") return request(method, `/api/v1${path}`, options);
  const id = task ?? newId();
  const headers = { ...options.headers, "Idempotency-Key": id, ...(task && { Prefer: "respond-async" }) };
  let lost;
  for (const until = Date.now() + 1000 * REPEAT_S; Date.now() < until; await sleep(1)) {
    try {
      return await request(method, `/api/v1${path}`, { ...options, headers, withinS: task && PROMPT_S });
    } catch (error) {
      // A node that cannot serve the repeat says nothing about the first attempt.
      if (!error.status) lost = error;
      else if (!lost || ![401, 429, 503].includes(error.status)) throw error;
    }
  }
  throw lost;
}

// Exchanges an API token, or the secret of a login link, for a session.
export async function logIn(secret) {
  const response = await request("POST", "/login", { body: secret });
  localStorage.setItem(SESSION, (await response.json()).session);
}

export async function logOut() {
  await request("POST", "/logout").finally(() => localStorage.removeItem(SESSION));
}

// Encodes a file name for a URL. The browser would resolve "." and ".." to another path.
export function pathSegment(name) {
  if (["", ".", ".."].includes(name)) throw new Error('Enter a name other than "." and "..".');
  return encodeURIComponent(name);
}
