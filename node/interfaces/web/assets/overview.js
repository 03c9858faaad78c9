// The first page: is everything healthy, and what runs where.

import { html, useMemo, useState } from "./ui.js";
import { AlertList, alerts } from "./alerts.js";
import { pageOf } from "./client.js";
import { isOutdated, state } from "./cluster.js";
import { Events, Mark, State } from "./parts.js";
import { ServiceTable } from "./services.js";
import { Calls } from "./traffic.js";
import { byName, clockTime, hasEnded, nodeState, plural, taskState } from "./words.js";

const PROBLEMS_MAX = 8;
/** Managers are not asked at the same moment, so a smaller difference says nothing. */
const LAG_MIN = 100;
const SERVICES_MAX = 15;
/** With more workers, each is only a mark without its name. */
const NAMED_WORKERS_MAX = 60;
/** Most tasks that are drawn on a worker. */
const CELLS_MAX = 40;
const CALLS_MAX = 8;
/** Reading the calls asks every worker. With more workers, only the page of services does that. */
const ASKED_WORKERS_MAX = 60;

export function Overview() {
  const workers = state.nodes.filter((node) => node.worker).sort(byName);
  const services = [...state.services.values()].sort(byName);
  const [pointed, setPointed] = useState(null);
  return html`
    <${Health} workers=${workers} services=${services} />
    <div class="columns">
      <div>
        <section>
          <h2><a href="#/services">Services</a></h2>
          <${ServiceTable} services=${important(services)} onPoint=${(one) => setPointed(one?.id)} />
          ${
            services.length > SERVICES_MAX &&
            html`<p class="note">
            <a href="#/services">All ${services.length} services</a>
          </p>`
          }
        </section>
        <section>
          <h2><a href="#/nodes">Workers</a></h2>
          <${Workers} workers=${workers} service=${pointed} />
        </section>
        ${services.length > 0 && workers.length <= ASKED_WORKERS_MAX && html`<${Calls} max=${CALLS_MAX} />`}
      </div>
      <div>
        <section>
          <h2>Managers</h2>
          <${Managers} />
        </section>
        <section>
          <h2><a href="#/events">Events</a></h2>
          <${Events} events=${state.events.filter(isNews).slice(0, 14)} />
        </section>
      </div>
    </div>
  `;
}

/** The steps between the states of a task are only on the other pages. */
const ROUTINE = [
  "created",
  "assigned",
  "preparing",
  "starting",
  "stop_requested",
  "stopping",
  "deleted",
];
const isNews = ({ kind }) => !ROUTINE.some((step) => kind === `task.${step}`);

/** If there are many services: first those that are not converged. */
const important = (services) =>
  services.length <= SERVICES_MAX
    ? services
    : [
        ...services.filter((one) => !one.converged),
        ...services.filter((one) => one.converged),
      ].slice(0, SERVICES_MAX);

/** The mark and the sentence for the whole cluster. */
function headline(all) {
  if (isOutdated()) return ["wait", `No updates since ${clockTime(state.currentMs)}`];
  const text = state.health.headline;
  return [all.length === 0 ? "ok" : "bad", text[0].toUpperCase() + text.slice(1)];
}

function Health({ workers, services }) {
  const all = alerts();
  const [kind, text] = headline(all);
  const wanted = services.reduce((sum, one) => sum + one.desired_tasks, 0);
  // A rollout may start new tasks before it stops the old ones.
  const running = services.reduce(
    (sum, one) => sum + Math.min(one.running_tasks, one.desired_tasks),
    0,
  );
  const ready = workers.filter((node) => nodeState(node).word === "ready").length;
  return html`
    <header class="health">
      <h1 class=${kind} aria-live="polite"><${Mark} kind=${kind} />${text}</h1>
      <p class="dim">
        ${ready.toLocaleString("en")} of ${plural(workers.length, "worker")} ready, ${plural(services.length, "service")},
        ${" "}${running.toLocaleString("en")} of ${plural(wanted, "task")} running
      </p>
      ${all.length > 0 && html`<${AlertList} list=${all} max=${PROBLEMS_MAX} />`}
    </header>
  `;
}

function Managers() {
  const { cluster, managers } = state;
  const newest = Math.max(...managers.map(({ health }) => health?.applied_index ?? 0));
  return html`
    <ul class="managers">
      ${managers.map(({ id, name, health }) => {
        const member = cluster.members.find((member) => member.id === id);
        const parts = Object.values(health?.components ?? {}).map((part) => part.status);
        const isHealthy = health && parts.every((part) => part === "healthy");
        const status = isHealthy
          ? { word: member?.role, kind: "ok" }
          : { word: health?.status ?? "unreachable", kind: "bad" };
        const isHere = id === cluster.id || !member;
        return html`
          <li key=${id}>
            <span>${isHere ? html`<b>${name}</b>` : html`<a href=${pageOf(member)}>${name}</a>`}</span>
            <${State} state=${status} />
            <span class="dim">${health && lag(newest - health.applied_index)}</span>
            <span class="dim">${health?.disk && used(health.disk)}</span>
          </li>
        `;
      })}
    </ul>
  `;
}

const lag = (entries) =>
  entries < LAG_MIN ? "up to date" : `${plural(entries, "entry", "entries")} behind`;
const used = (disk) => `disk ${Math.round(100 * (1 - disk.free_bytes / disk.size_bytes))}% full`;

/** The workers with their tasks. Points out the tasks of the service under the pointer. */
function Workers({ workers, service }) {
  const isMany = workers.length > NAMED_WORKERS_MAX;
  const { nodes, tasks } = state.changes;
  // Preact skips an element that is the same object as before.
  const map = useMemo(
    () =>
      isMany
        ? html`<${ManyWorkers} workers=${workers} />`
        : html`<${FewWorkers} ...${{ workers, service }} />`,
    [isMany, nodes, isMany || tasks, isMany || service],
  );
  if (workers.length > 0) return map;
  return html`<p class="empty">
    No workers yet. <code>seaworthy cluster token</code> prints a join token for workers.
  </p>`;
}

const hrefOf = (node) => `#/nodes/${encodeURIComponent(node.name)}`;
const describe = (node) =>
  `${node.name}: ${nodeState(node).word}, ${plural(node.worker.tasks, "task")}`;

function FewWorkers({ workers, service }) {
  const tasks = tasksByNode();
  return html`
    <ul class="workers ${service ? "pointing" : ""}">
      ${workers.map(
        (node) => html`<li key=${node.id}>
        <a href=${hrefOf(node)} class=${nodeState(node).kind}>
          <${Worker} node=${node} tasks=${tasks.get(node.id) ?? []} service=${service} />
        </a>
      </li>`,
      )}
    </ul>
  `;
}

/** Each worker is a square that is filled by its share of tasks. */
function ManyWorkers({ workers }) {
  const most = Math.max(1, ...workers.map((node) => node.worker.tasks));
  return html`
    <ul class="workers many">
      ${workers.map((node) => {
        const { kind } = nodeState(node);
        const style = { "--share": `${Math.round((100 * node.worker.tasks) / most)}%` };
        return html`<li key=${node.id}>
          <a href=${hrefOf(node)} class=${kind} title=${describe(node)} aria-label=${describe(node)} style=${style}>
            ${kind !== "ok" && html`<${Mark} kind=${kind} />`}
          </a>
        </li>`;
      })}
    </ul>
  `;
}

function tasksByNode() {
  const found = new Map();
  for (const task of state.tasks.values()) {
    if (task.node_id === undefined || hasEnded(task)) continue;
    if (!found.has(task.node_id)) found.set(task.node_id, []);
    found.get(task.node_id).push(task);
  }
  found.forEach((tasks) => tasks.sort((a, b) => a.service_id - b.service_id || a.slot - b.slot));
  return found;
}

const Worker = ({ node, tasks, service }) => html`
  <span class="title">
    <${Mark} kind=${nodeState(node).kind} /><b>${node.name}</b>
    <span class="dim">${nodeState(node).word === "ready" ? plural(tasks.length, "task") : nodeState(node).word}</span>
  </span>
  <span class="cells" aria-hidden="true">
    ${tasks.slice(0, CELLS_MAX).map((task) => {
      const { kind, word } = taskState(task);
      const title = `${task.service}.${task.slot} ${word}`;
      return html`<i key=${task.id} class="${kind} ${task.service_id === service ? "same" : ""}" title=${title}></i>`;
    })}
    ${tasks.length > CELLS_MAX && html`<span class="dim">+${tasks.length - CELLS_MAX}</span>`}
  </span>
`;
