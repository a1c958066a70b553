// Authenticated requests to the console's server.

const TOKEN_KEY = "zraft-token";
const TIMEOUT_MS = 30_000;

/** A failed request. `status` is 0 if the server did not respond. */
export class ApiError extends Error {
  constructor(status, body) {
    super(body.error);
    Object.assign(this, { status, code: body.code, body });
  }
}

/** Store the token for this tab. `text` is the token, or an address that contains it. */
export function setToken(text) {
  const token = text.match(/[?#&]token=([^&#\s]*)/)?.[1] ?? text;
  // fetch() throws on other characters in a header, which would look like a network failure.
  sessionStorage.setItem(TOKEN_KEY, token.trim().replace(/[^!-~]/g, "?"));
}

/** Return whether this tab has a token, valid or not. */
export function hasToken() {
  return Boolean(sessionStorage.getItem(TOKEN_KEY));
}

/** Move a token out of the address bar, so that it is not bookmarked or shared. Return whether there was one. */
export function adoptToken() {
  if (!/[?#&]token=/.test(location.href)) return false;
  setToken(location.href);
  history.replaceState(null, "", location.pathname + (location.hash.includes("token=") ? "" : location.hash));
  return true;
}

/** Send a request with an optional JSON body, and return the JSON response. Throws ApiError. */
export async function request(method, path, body, timeoutMs = TIMEOUT_MS) {
  const headers = { Authorization: `Bearer ${sessionStorage.getItem(TOKEN_KEY)}` };
  if (body !== undefined) headers["Content-Type"] = "application/json";
  let response, result;
  try {
    const signal = AbortSignal.timeout(timeoutMs);
    // Relative, because a reverse proxy may serve the console under a path.
    response = await fetch(`.${path}`, { method, headers, signal, body: JSON.stringify(body) });
    result = response.status === 204 ? null : await response.json();
  } catch {
    const error = response ? `Invalid response (HTTP ${response.status}).` : "The console's server did not respond.";
    throw new ApiError(response?.status ?? 0, { error, code: "unreachable" });
  }
  if (!response.ok) throw new ApiError(response.status, result);
  return result;
}

/** Send a GET request. Parameters that are null or undefined are omitted. */
export function get(path, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value != null));
  return request("GET", query.size ? `${path}?${query}` : path);
}

/** Call `task` now and `intervalMs` after each completion, while the tab is visible. Calls never overlap. */
export function poll(task, intervalMs) {
  let timer;
  let running = false;
  let repeat = false;
  let stopped = false;

  async function now() {
    clearTimeout(timer);
    repeat = running;
    if (running || stopped || document.hidden) return;
    running = true;
    try {
      await task();
    } finally {
      running = false;
      timer = setTimeout(now, repeat ? 0 : intervalMs);
    }
  }

  function stop() {
    stopped = true;
    document.removeEventListener("visibilitychange", now);
  }

  document.addEventListener("visibilitychange", now);
  now();
  return { now, stop };
}
