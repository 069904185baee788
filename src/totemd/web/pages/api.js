// The browser's session, and requests to the server.

const SESSION = "totemd-session";

// A view must soon be marked as out of date. The API answers within 100 s, but a backup can take much longer.
const timeoutS = (path) => (path.startsWith("/view") ? 20 : path === "/api/v1/backup" ? 3600 : 120);

// Returns the response. Throws an Error with the server's message and `status` if the request fails.
export async function request(method, path, { body, json, headers } = {}) {
  const response = await fetch(path, {
    method,
    credentials: "omit",
    body: json ? JSON.stringify(json) : body,
    headers: { Authorization: `Bearer ${localStorage.getItem(SESSION) ?? ""}`, ...headers },
    signal: AbortSignal.timeout(1000 * timeoutS(path)),
  }).catch((error) => {
    throw new Error(`${method === "GET" ? "No reply" : "The outcome is unknown"}: ${error.message}`);
  });
  if (response.ok) return response;
  const isJson = response.headers.get("Content-Type") === "application/json";
  const message = isJson ? (await response.json()).error : (await response.text()).trim();
  const conflict = headers?.["If-None-Match"] ? "This name is already in use." : "Someone else has changed this in the meantime.";
  throw Object.assign(new Error(response.status === 412 ? conflict : message), { status: response.status });
}

export const api = (method, path, options) => request(method, `/api/v1${path}`, options);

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
