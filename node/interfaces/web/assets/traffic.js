// Which service calls which, and the connections to a service from each worker to each task.

import { html } from "./ui.js";
import { get } from "./client.js";
import { state } from "./cluster.js";
import { Facts, State, Table, usePoll } from "./parts.js";
import { count, plural, size } from "./words.js";

const REACHABLE = {
  yes: { word: "reachable", kind: "ok" },
  probing: { word: "probing", kind: "wait" },
  ejected: { word: "ejected", kind: "bad" },
  no: { word: "unreachable", kind: "bad" },
  draining: { word: "draining", kind: "off" },
};

function taskName(id) {
  const task = state.tasks.get(id);
  return task ? `${task.service}.${task.slot}` : `task ${id}`;
}

const number = (name, cell, wide) => ({ name, width: "6rem", cell, class: "number", wide });

const COLUMNS = [
  { name: "Worker → task", width: "minmax(0, 1fr)", cell: (one) => `${one.node} → ${taskName(one.task)}` },
  { name: "State", width: "8rem", cell: (one) => html`<${State} state=${REACHABLE[one.reachable]} />`, wide: true },
  number("Open", (one) => count(one.open), true),
  number("Connections", (one) => count(one.connections)),
  number("Errors", (one) => count(one.errors)),
  number("Received", (one) => size(one.received_bytes), true),
  number("Sent", (one) => size(one.sent_bytes), true),
];

const serviceLink = (name) => html`<a href=${`#/services/${encodeURIComponent(name)}`}>${name}</a>`;

const CALL_COLUMNS = [
  {
    name: "Caller → service",
    width: "minmax(0, 1fr)",
    class: "links",
    cell: ({ caller, service }) =>
      html`${caller ? serviceLink(caller) : html`<i class="dim">outside</i>`} → ${serviceLink(service)}`,
  },
  { ...number("Requests", (one) => count(one.calls)), width: "5.5rem" },
  {
    ...number("Errors", (one) => html`<span class=${one.errors ? "bad" : ""}>${count(one.errors)}</span>`),
    width: "4.5rem",
  },
];

const CallTable = ({ calls }) => html`
  <${Table} label="Requests between services" columns=${CALL_COLUMNS} items=${calls}
    keyOf=${(one) => `${one.caller ?? ""} ${one.service}`}
    empty="No traffic to a published port, route or service name yet." />
  ${calls.length > 0 && html`<p class="note dim">Counts connections, and HTTP requests on routes, since the workers started.</p>`}
`;

/** The manager asks every worker for each answer. */
const useTraffic = (path) =>
  usePoll(() => get(`${path}?consistency=local`), [path], 2_000 + 30 * state.nodes.length);

const Unreadable = ({ error }) => html`<p class="note problem">Cannot load traffic: ${error.message}</p>`;

const Silent = ({ workers }) =>
  workers > 0 && html`<p class="note problem">Counts are incomplete: ${plural(workers, "worker")} did not respond.</p>`;

/** The calls between all services. Of more than `max` pairs, those with most errors and calls. */
export function Calls({ max = Infinity }) {
  const { value, error } = useTraffic("/v1/traffic");
  if (!value && !error) return null;
  const all = value?.calls ?? [];
  const isCut = all.length > max;
  const calls = isCut ? [...all].sort((a, b) => b.errors - a.errors || b.calls - a.calls).slice(0, max) : all;
  return html`
    <section class="calls">
      <h2>Traffic between services</h2>
      ${error ? html`<${Unreadable} error=${error} />` : html`<${CallTable} calls=${calls} />`}
      ${isCut && html`<p class="note"><a href="#/services">All ${count(all.length)} pairs</a></p>`}
      <${Silent} workers=${value?.problems.length} />
    </section>
  `;
}

const sum = (items, field) => items.reduce((total, one) => total + one[field], 0);

/** Nothing for a service that no proxy knows, and that has called no other. */
export function Traffic({ name }) {
  const { value, error } = useTraffic(`/v1/services/${encodeURIComponent(name)}/traffic`);
  if (error) return html`<${Unreadable} error=${error} />`;
  const nodes = value?.nodes.filter((one) => one.traffic) ?? [];
  if (!nodes.length && !value?.calls.length) return null;
  return html`
    <section class="calls">
      <h2>Traffic between services</h2>
      <${CallTable} calls=${value.calls} />
      <${Silent} workers=${value.nodes.filter((one) => one.error).length} />
    </section>
    ${nodes.length > 0 && html`<${Connections} nodes=${nodes} />`}
  `;
}

function Connections({ nodes }) {
  const proxies = nodes.map((one) => one.traffic);
  const rows = nodes
    .flatMap(({ node, traffic }) => traffic.tasks.map((task) => ({ ...task, node })))
    .filter((one) => one.connections + one.errors > 0);
  return html`
    <section class="traffic">
      <h2>Connections to tasks</h2>
      <${Facts} facts=${[
        ["Connections", count(sum(rows, "connections"))],
        ["Open", count(sum(rows, "open"))],
        ["Waiting", count(sum(proxies, "waiting"))],
        ["Rejected by a limit", count(sum(proxies, "refused"))],
        ["No task reachable", count(sum(proxies, "unserved"))],
      ]} />
      <${Table} label="Connections" columns=${COLUMNS} items=${rows} empty="No connections yet."
        keyOf=${(one) => `${one.node} ${one.task}`} />
    </section>
  `;
}
