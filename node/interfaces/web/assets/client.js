// Requests to the API of the manager that served this page.

const KEY_ITEM = "seaworthy-api-key";
/** A stream that is silent for longer is dead: managers send `progress` every few seconds. */
const SILENCE_MAX_MS = 30_000;

/** The API key. It is kept until the tab is closed, and sent as a header, never in a URL. */
export const key = {
  get: () => sessionStorage.getItem(KEY_ITEM),
  set: (text) => sessionStorage.setItem(KEY_ITEM, text),
  forget: () => sessionStorage.removeItem(KEY_ITEM),
};

/** An error response of the API, or a failed connection (status 0). */
export class ApiError extends Error {
  constructor(status, body) {
    super(body.message || `the manager responded with status ${status}`);
    this.status = status;
    this.code = body.code;
    this.hint = body.hint;
    this.isOutcomeUnknown = Boolean(body.outcome_unknown);
  }
}

async function open(method, path, { body, headers = {}, signal } = {}) {
  const all = { ...headers };
  if (key.get()) all.authorization = `Bearer ${key.get()}`;
  if (body !== undefined) all["content-type"] = "application/json";
  const text = body === undefined ? undefined : JSON.stringify(body);
  let response;
  try {
    response = await fetch(path, { method, headers: all, body: text, signal, cache: "no-store" });
  } catch (error) {
    const isWrite = method !== "GET";
    const message = "no connection to the manager";
    throw new ApiError(0, { message, code: "unreachable", outcome_unknown: isWrite });
  }
  if (!response.ok) {
    throw new ApiError(response.status, await response.json().catch(() => ({})));
  }
  return response;
}

/** Sends a request, and returns the JSON of the response. */
export async function send(method, path, options) {
  return (await open(method, path, options)).json();
}

export const get = (path) => send("GET", path);

/** The address of another manager's page. */
export const pageOf = (member) => `${location.protocol}//${member.http}/`;

/** All items of a list, page by page. */
export async function getList(path, field) {
  const items = [];
  let next = "";
  do {
    const answer = await get(next ? `${path}&continue=${encodeURIComponent(next)}` : path);
    items.push(...answer[field]);
    next = answer.continue;
  } while (next);
  return items;
}

/** Reads server-sent events until the stream ends. `EventSource` cannot send an API key. */
export async function readEvents(path, signal, onEvent) {
  const silence = new AbortController();
  const either = AbortSignal.any([signal, silence.signal]);
  const response = await open("GET", path, { signal: either });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const timer = setTimeout(() => silence.abort(), SILENCE_MAX_MS);
    const { value, done } = await reader.read().finally(() => clearTimeout(timer));
    if (done) return;
    const parts = (rest + value).split("\n\n");
    rest = parts.pop();
    for (const part of parts) {
      const event = parseEvent(part);
      if (event) onEvent(event);
    }
  }
}

function parseEvent(text) {
  const event = { kind: "message", data: "" };
  for (const line of text.split("\n")) {
    if (line.startsWith("event: ")) event.kind = line.slice(7);
    else if (line.startsWith("data: ")) event.data += line.slice(6);
    else if (line.startsWith("id: ")) event.id = Number(line.slice(4));
  }
  return event.data ? { ...event, data: JSON.parse(event.data) } : null;
}
