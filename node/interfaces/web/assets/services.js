// Services: the list, and one service with its tasks.

import { html, useEffect, useMemo, useState } from "./ui.js";
import { get } from "./client.js";
import { state } from "./cluster.js";
import { ServiceActions } from "./actions.js";
import { Charts } from "./charts.js";
import { Console } from "./console.js";
import { Logs } from "./logs.js";
import { Ago, Events, Facts, Filter, Share, State, Table, usePoll } from "./parts.js";
import { Ports } from "./stacks.js";
import { TaskTable } from "./tasks.js";
import { Calls, Traffic } from "./traffic.js";
import { byName, hasConsole, missesTasks, program, serviceState, wantedTasks } from "./words.js";

/** Pause between two readings of the explanation. */
const EXPLAIN_MS = 2_000;

const COLUMNS = [
  { name: "Name", width: "minmax(7rem, 1.2fr)", cell: (one) => one.name, class: "name" },
  {
    name: "Running",
    width: "9rem",
    cell: (one) => html`<${Share} have=${one.running_tasks} want=${wantedTasks(one)} />`,
  },
  {
    name: "State",
    width: "minmax(9rem, 0.8fr)",
    cell: (one) => html`<${State} state=${serviceState(one, state.health)} />`,
  },
  { name: "Version", width: "4.5rem", cell: (one) => one.version, class: "number", wide: true },
  {
    name: "Image / command",
    width: "minmax(0, 2fr)",
    cell: (one) => program(one.spec),
    class: "code",
    wide: true,
  },
];

export const ServiceTable = ({ services, onPoint }) => html`
  <${Table} label="Services" columns=${COLUMNS} items=${services} keyOf=${(one) => one.id}
    href=${(one) => `#/services/${encodeURIComponent(one.name)}`} onPoint=${onPoint}
    empty=${html`No services yet. Create one: <code>seaworthy service create hello --replicas 3 -- sleep 3600</code>`} />
`;

export function Services() {
  const [filter, setFilter] = useState("");
  const services = useMemo(() => {
    const all = [...state.services.values()].sort(byName);
    return all.filter((one) => `${one.name} ${program(one.spec)}`.toLowerCase().includes(filter));
  }, [state.changes.services, filter]);
  return html`
    <header class="page">
      <h1>Services</h1>
      <${Filter} value=${filter} onChange=${setFilter} label="Filter services" />
    </header>
    <${ServiceTable} services=${services} />
    <${Calls} />
  `;
}

export function Service({ name }) {
  const service = [...state.services.values()].find((one) => one.name === name);
  const tasks = useMemo(
    () => [...state.tasks.values()].filter((task) => task.service_id === service?.id),
    [state.changes.tasks, service?.id],
  );
  if (!service)
    return html`<h1>Service ${name}</h1><p class="empty">There is no service with this name.</p>`;
  const { spec, rollout } = service;
  const events = state.events.filter((event) => event.service_id === service.id).slice(0, 40);
  return html`
    <header class="page">
      <h1>${name} <${State} state=${serviceState(service, state.health)} /></h1>
      <${ServiceActions} service=${service} />
    </header>
    <${Facts} facts=${[
      ["Running", html`<${Share} have=${service.running_tasks} want=${wantedTasks(service)} />`],
      spec.stack && ["Stack", html`<a href=${`#/stacks/${encodeURIComponent(spec.stack)}`}>${spec.stack}</a>`],
      ["Version", service.version],
      ["Updated", html`<${Ago} ms=${service.updated_ms} /> ago`],
      ["Image / command", html`<code>${program(spec)}</code>`],
      (spec.ports?.length || spec.routes?.length) && ["Ports", html`<${Ports} spec=${spec} />`],
    ]} />
    <${Rollout} service=${service} rollout=${rollout} />
    <${Explanation} service=${service} tasks=${tasks} />
    ${spec.routes?.some((route) => route.certificate === "acme") && html`<${Certificates} name=${name} />`}
    <${Charts} service=${name} />
    <section>
      <h2>Tasks</h2>
      <${TaskTable} tasks=${tasks} of="service" />
    </section>
    <${Logs} services=${[service]} key=${service.id} />
    <${Console} task=${tasks.find((task) => hasConsole(task, service))} key=${`console ${service.id}`} />
    <${Traffic} name=${name} />
    <div class="columns even">
      <section>
        <h2>Events</h2>
        <${Events} events=${events} empty="No recent events." />
      </section>
      <${Specification} spec=${spec} key=${service.id} />
    </div>
  `;
}

function Certificates({ name }) {
  const path = `/v1/services/${encodeURIComponent(name)}/explain?consistency=local`;
  const { value } = usePoll(() => get(path), [path], 3 * EXPLAIN_MS);
  return html`
    <section>
      <h2>Certificates</h2>
      ${value?.certificates?.map((one) => html`<p class=${one.has_failed ? "problem" : ""}>${one.message}</p>`)}
    </section>
  `;
}

/** Variables often hold passwords, and others may see the screen. */
function Specification({ spec }) {
  const [showsValues, setShowsValues] = useState(false);
  const names = Object.keys(spec.env ?? {});
  const hidden = Object.fromEntries(names.map((name) => [name, "••••••"]));
  const shown = showsValues || names.length === 0 ? spec : { ...spec, env: hidden };
  return html`
    <section>
      <h2>Specification</h2>
      <pre class="spec" tabindex="0">${JSON.stringify(shown, null, 2)}</pre>
      ${
        names.length > 0 &&
        html`<button class="quiet" onClick=${() => setShowsValues(!showsValues)}>
        ${showsValues ? "Hide environment values" : "Show environment values"}
      </button>`
      }
    </section>
  `;
}

function Rollout({ service, rollout }) {
  const words = {
    running: "Rolling out",
    paused: "The rollout is paused",
    rolling_back: "Rolling back",
    rolled_back: "The last rollout failed and was rolled back",
  };
  const text = words[rollout.phase];
  if (!text) return null;
  const isMoving = rollout.phase !== "rolled_back";
  return html`
    <section class="rollout">
      <p>
        ${text}${isMoving && `: ${service.updated_tasks} of ${service.desired_tasks} tasks are up to date`}
        ${rollout.failures > 0 && `, ${rollout.failures} failed`}
      </p>
      ${
        isMoving &&
        html`<progress max=${service.desired_tasks} value=${service.updated_tasks}
        aria-label="Tasks that are up to date"></progress>`
      }
    </section>
  `;
}

/** Why tasks wait, from `explain`. Read again while they do. */
function Explanation({ service, tasks }) {
  const [answer, setAnswer] = useState(null);
  const [tick, setTick] = useState(0);
  const isWaiting = missesTasks(service) || service.tasks_by_state.pending > 0;
  useEffect(() => {
    if (!isWaiting) return setAnswer(null);
    let isOver = false;
    const path = `/v1/services/${encodeURIComponent(service.name)}/explain?consistency=local`;
    get(path).then(
      (answer) => isOver || setAnswer(answer),
      () => {},
    );
    const next = setTimeout(() => setTick(tick + 1), EXPLAIN_MS);
    return () => ((isOver = true), clearTimeout(next));
  }, [isWaiting, service.name, tick]);
  if (!answer) return null;
  const nodes = answer.tasks.flatMap((task) => task.nodes ?? []);
  // The first sentence counts the tasks, as the page does already.
  const [, ...reasons] = answer.summary;
  // A task that has its worker may wait there, for example for its image.
  const starting = tasks.find((task) => ["preparing", "starting"].includes(task.state) && task.message);
  if (starting) reasons.push(`${starting.service}.${starting.slot}: ${starting.message}`);
  if (reasons.length + nodes.length === 0) return null;
  return html`
    <section class="why">
      <h2>Why tasks are waiting</h2>
      ${reasons.map((line) => html`<p>${line}</p>`)}
      ${
        nodes.length > 0 &&
        html`<details>
        <summary>Reasons by node</summary>
        <ul>${nodes.slice(0, 100).map((one) => html`<li><b>${one.node}</b> ${one.reason}</li>`)}</ul>
      </details>`
      }
    </section>
  `;
}
