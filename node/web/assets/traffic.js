// The connections to a service: from the proxy of each worker to each task.

import { html } from "./ui.js";
import { get } from "./client.js";
import { state } from "./cluster.js";
import { Facts, State, Table, usePoll } from "./parts.js";
import { count, plural, size } from "./words.js";

const REACHABLE = {
  yes: { word: "reachable", kind: "ok" },
  probing: { word: "probing", kind: "wait" },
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

const sum = (items, field) => items.reduce((total, one) => total + one[field], 0);

/** Nothing for a service that no proxy knows. */
export function Traffic({ name }) {
  const path = `/v1/services/${encodeURIComponent(name)}/traffic?consistency=local`;
  // The manager asks every worker for each answer.
  const { value, error } = usePoll(() => get(path), [name], 2_000 + 30 * state.nodes.length);
  if (error) return html`<p class="note problem">The traffic cannot be read: ${error.message}</p>`;
  const nodes = value?.nodes.filter((one) => one.traffic) ?? [];
  if (nodes.length === 0) return null;
  const proxies = nodes.map((one) => one.traffic);
  const rows = nodes
    .flatMap(({ node, traffic }) => traffic.tasks.map((task) => ({ ...task, node })))
    .filter((one) => one.connections + one.errors > 0);
  const silent = value.nodes.filter((one) => one.error).length;
  return html`
    <section class="traffic">
      <h2>Traffic</h2>
      <${Facts} facts=${[
        ["Connections", count(sum(rows, "connections"))],
        ["Open", count(sum(rows, "open"))],
        ["Waiting", count(sum(proxies, "waiting"))],
        ["Refused by a limit", count(sum(proxies, "refused"))],
        ["Reached no task", count(sum(proxies, "unserved"))],
      ]} />
      <${Table} label="Traffic" columns=${COLUMNS} items=${rows} empty="No connections yet."
        keyOf=${(one) => `${one.node} ${one.task}`} />
      ${silent > 0 && html`<p class="note problem">Without ${plural(silent, "worker")} that did not respond.</p>`}
    </section>
  `;
}
