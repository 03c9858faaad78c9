// The state of the cluster, kept current.
//
// Services and tasks come from two watches, so any number of them costs nothing while nothing
// changes. Members, nodes, topics and events are polled. A browser opens at most six connections to
// a host, for all tabs together. So there are only these two streams, and a hidden tab has none.

import { ApiError, get, getList, readEvents } from "./client.js";

/** Pause between two polls. */
const POLL_MS = 2_000;
/** The same, if there are so many nodes that each poll costs noticeable time. */
const POLL_MANY_MS = 6_000;
const MANY_NODES = 300;
const RETRY_MS = 1_000;
/** Shorter losses of the connection are not worth a word. */
const OUTDATED_MS = 3_000;
const EVENTS_MAX = 2_000;
/** Shortest time between two updates of the page. */
const DRAW_MS = 120;

/** What the page knows. Maps have the objects of the API by id. */
export const state = {
  /** The response of `/v1/cluster`. */
  cluster: null,
  /** The health of each manager, from `/v1/cluster/health`. */
  managers: null,
  /** The whole answer, with the conditions and the headline. */
  health: null,
  auth: null,
  services: new Map(),
  tasks: new Map(),
  nodes: [],
  topics: [],
  /** Why this manager lists no topics. */
  topicsProblem: null,
  /** Newest first. */
  events: [],
  /** Grows with each change of the field, to know when derived lists are outdated. */
  changes: { services: 0, tasks: 0, nodes: 0, events: 0 },
  /** True once each watch has sent everything that exists. */
  isLoaded: false,
  /** Why the state may be outdated; null while it is current. */
  problem: null,
  /** When it was last known to be current, milliseconds. */
  currentMs: Date.now(),
  /** True if the manager refuses requests without another API key. */
  needsLogin: false,
  loginProblem: null,
};

const listeners = new Set();
let timer = 0;

/** Calls `listener` after changes, but not more often than can be drawn. */
export function subscribe(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

function changed(field) {
  if (field) state.changes[field] += 1;
  timer ||= setTimeout(() => {
    timer = 0;
    listeners.forEach((listener) => listener());
  }, DRAW_MS);
}

/** Ends the current pause of the poll. */
let wake = () => {};

function wait(ms, signal, { canWake = false } = {}) {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(done);
      signal.removeEventListener("abort", end);
      resolve();
    };
    const done = setTimeout(end, ms);
    signal.addEventListener("abort", end);
    if (canWake) wake = end;
  });
}

// Watches.

const loaded = { services: false, tasks: false };
/** The last log entry whose changes were received, by watch. */
const seen = { services: 0, tasks: 0 };

async function watch(field, signal) {
  while (!signal.aborted) {
    try {
      await watchOnce(field, signal);
      fail(field, new Error("the manager closed the connection"));
    } catch (error) {
      if (signal.aborted) return;
      if (error.code === "compacted") seen[field] = 0;
      fail(field, error);
    }
    await wait(RETRY_MS, signal);
  }
}

async function watchOnce(field, signal) {
  const after = seen[field];
  // From 0, the watch sends everything that exists. Objects that it does not send are gone.
  const items = after === 0 ? new Map() : state[field];
  const path = `/v1/watch/${field}?after=${after}&consistency=local`;
  await readEvents(path, signal, ({ kind, data, id }) => {
    if (kind === "put") items.set(data.id, data);
    else if (kind === "delete") items.delete(data.id);
    else if (kind === "progress") {
      if (items !== state[field]) changed(field);
      state[field] = items;
      loaded[field] = true;
      state.isLoaded = loaded.services && loaded.tasks;
      recover(field);
    } else throw new ApiError(200, data);
    if (items !== state[field]) return;
    if (id) seen[field] = id;
    if (kind !== "progress") {
      changed(field);
      pollSoon();
    }
  });
}

// Polls.

/** True if tasks or services changed since the last poll. */
let isPollDue = false;

/** Events and nodes change together with tasks and services. */
function pollSoon() {
  isPollDue = true;
  wake();
}

async function poll(signal) {
  while (!signal.aborted) {
    const began = performance.now();
    isPollDue = false;
    try {
      await pollOnce();
      recover("poll");
    } catch (error) {
      if (signal.aborted) return;
      fail("poll", error);
    }
    changed();
    // A poll that takes long, for example because of many nodes, is repeated less often.
    await wait(Math.max(POLL_MS / 4, 4 * (performance.now() - began)), signal);
    const many = state.nodes.length > MANY_NODES;
    if (many || !isPollDue) await wait(many ? POLL_MANY_MS : POLL_MS, signal, { canWake: !many });
  }
}

async function pollOnce() {
  const cluster = await get("/v1/cluster");
  // Another cluster at the same address, for example after `seaworthy dev` was started again.
  if (state.cluster && state.cluster.cluster_id !== cluster.cluster_id) location.reload();
  state.cluster = cluster;
  askManagers();
  // Only the leader knows when it last heard from a worker. Without one, the lists still work.
  const consistency = state.cluster.leader ? "bounded&max_age_ms=60000" : "local";
  state.nodes = await getList(`/v1/nodes?consistency=${consistency}`, "nodes");
  state.auth = await get("/v1/auth?consistency=local");
  changed("nodes");
  await pollEvents();
  await pollTopics();
}

/** A manager without a listener for Kafka is not asked again until the connection was lost. */
async function pollTopics() {
  if (state.topicsProblem && !state.problem) return;
  try {
    state.topics = await getList("/v1/topics?consistency=local", "topics");
    state.topicsProblem = null;
  } catch (error) {
    if (error.code !== "conflict") throw error;
    [state.topics, state.topicsProblem] = [[], `${error.message}: ${error.hint}`];
  }
}

let isAsking = false;

/** A manager that does not respond must not delay the rest of the poll. */
async function askManagers() {
  if (isAsking) return;
  isAsking = true;
  try {
    state.health = await get("/v1/cluster/health");
    state.managers = state.health.managers;
    changed();
  } catch {
    // The poll talks to the same manager, and reports what is wrong.
  } finally {
    isAsking = false;
  }
}

async function pollEvents() {
  for (;;) {
    const last = state.events[0]?.index;
    const from = last === undefined ? `limit=${EVENTS_MAX / 4}` : `after=${last}`;
    const answer = await get(`/v1/events?consistency=local&${from}`);
    if (answer.events.length === 0) return;
    const older = answer.gap ? [] : state.events;
    state.events = [...answer.events.reverse(), ...older].slice(0, EVENTS_MAX);
    changed("events");
    if (last === undefined || !answer.more) return;
  }
}

// The connection.

/** Errors of the watches and the poll, by name. */
const failures = new Map();

function fail(source, error) {
  if (error.status === 403) {
    stop();
    state.needsLogin = true;
    state.loginProblem = error;
  }
  failures.set(source, error);
  state.problem = error.message;
  changed();
}

function recover(source) {
  failures.delete(source);
  if (failures.size > 0) return;
  if (state.problem) changed();
  state.problem = null;
  state.currentMs = Date.now();
}

/** Whether the page must not claim any more that its state is that of the cluster. */
export const isOutdated = () =>
  state.problem !== null && Date.now() - state.currentMs > OUTDATED_MS;

let running = null;

export function start() {
  if (running || state.needsLogin) return;
  running = new AbortController();
  const { signal } = running;
  watch("services", signal);
  watch("tasks", signal);
  poll(signal);
}

function stop() {
  running?.abort();
  running = null;
}

/** Asks for an API key, although the manager does not need one yet. */
export function askForKey() {
  stop();
  state.needsLogin = true;
  changed();
}

/** Tries again, for example with another API key. */
export function restart() {
  stop();
  state.needsLogin = false;
  state.loginProblem = null;
  state.problem = null;
  failures.clear();
  // A watch sends only what its key may see, so another key must start from the beginning.
  seen.services = seen.tasks = 0;
  start();
  changed();
}

document.addEventListener("visibilitychange", () => (document.hidden ? stop() : start()));
