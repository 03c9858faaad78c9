// Alerts: what needs attention now, and the handbook's advice for each.
//
// They have the names of the rules for Prometheus. The page has no history of metrics, so it shows
// a condition at once, and lacks the rules about rates and latencies.

import { html, useEffect, useState } from "./ui.js";
import { state } from "./cluster.js";
import { byName, clockTime, duration, missesTasks, plural, size } from "./words.js";

/** A disk with a smaller share and less bytes of free space is a problem, as for `cluster health`. */
const FREE_SHARE_MIN = 0.15;
const FREE_BYTES_MIN = 16 * 2 ** 30;
const FULL_SOON_S = 4 * 86_400;
const BEHIND_ENTRIES = 5_000;

/** What a headline says after the number of objects, for one and for several. */
const SUMMARIES = {
  manager: ["manager needs attention", "managers need attention"],
  topic: ["topic needs attention", "topics need attention"],
  down: ["worker is down", "workers are down"],
  silent: ["worker is not responding", "workers are not responding"],
  service: ["service is missing tasks", "services are missing tasks"],
};

/**
 * The worst come first. Each has a `text`, a `summary` and the name of its `object`, perhaps the
 * `name` of its section in the handbook and the `href` of its object.
 */
export const alerts = () => [...managerAlerts(), ...topicAlerts(), ...fleetAlerts()];

function* managerAlerts() {
  const { cluster, managers } = state;
  const summary = SUMMARIES.manager;
  if (!cluster.leader) {
    yield { name: "SeaworthyNoLeader", summary, object: cluster.name, text: `manager ${cluster.name} knows no leader` };
  }
  const newest = Math.max(...managers.map(({ health }) => health?.applied_index ?? 0));
  for (const manager of managers) {
    const about = (name, text) => ({ name, summary, object: manager.name, text: `manager ${manager.name} ${text}` });
    const { health, unreachable } = manager;
    if (!health) {
      yield about("SeaworthyManagerDown", `is unreachable: ${unreachable}`);
      continue;
    }
    for (const [part, { status, message }] of Object.entries(health.components)) {
      if (status !== "healthy") yield about(alertOf(status, message), `is ${status}: ${part}: ${message}`);
    }
    const [behind, disk] = [newest - health.applied_index, health.disk];
    if (behind > BEHIND_ENTRIES) yield about("SeaworthyManagerBehind", `is ${behind} entries behind`);
    if (disk && disk.free_bytes < Math.min(FREE_BYTES_MIN, FREE_SHARE_MIN * disk.size_bytes)) {
      yield about("SeaworthyDiskSpaceLow", `has a nearly full disk: ${size(disk.free_bytes)} free`);
    } else if ((disk?.full_in_s ?? Infinity) < FULL_SOON_S) {
      yield about("SeaworthyDiskFullSoon", `will have a full disk in ${duration(1000 * disk.full_in_s)}`);
    }
  }
}

/** The section for an unhealthy component. Other messages say themselves what to do. */
function alertOf(status, message) {
  if (message.startsWith("no leader")) return "SeaworthyManagerCutOff";
  if (message.startsWith("the disk is nearly full")) return "SeaworthyReadOnly";
  return status === "unhealthy" ? "SeaworthyManagerDown" : undefined;
}

function* topicAlerts() {
  for (const topic of state.topics) {
    const href = `#/topics/${encodeURIComponent(topic.name)}`;
    const about = (name, count, what) => ({
      name,
      href,
      summary: SUMMARIES.topic,
      object: topic.name,
      text: `topic ${topic.name} has ${plural(count, "partition")} ${what}`,
    });
    if (topic.without_leader) yield about("SeaworthyTopicUnavailable", topic.without_leader, "without a leader");
    else if (topic.under_replicated) yield about("SeaworthyTopicUnderReplicated", topic.under_replicated, "with too few replicas");
  }
}

function* fleetAlerts() {
  for (const node of state.nodes.filter((one) => one.worker && one.status === "down").sort(byName)) {
    yield {
      name: "SeaworthyWorkerDown",
      summary: SUMMARIES.down,
      object: node.name,
      text: `worker ${node.name} is down since ${clockTime(node.worker.changed_ms)}`,
      href: `#/nodes/${encodeURIComponent(node.name)}`,
    };
  }
  for (const node of state.nodes.filter((one) => one.worker?.suspected && one.status !== "down").sort(byName)) {
    yield {
      name: "SeaworthyHeartbeatsLate",
      summary: SUMMARIES.silent,
      object: node.name,
      text: `worker ${node.name} is not responding`,
      href: `#/nodes/${encodeURIComponent(node.name)}`,
    };
  }
  for (const service of [...state.services.values()].filter(missesTasks).sort(byName)) {
    yield {
      name: service.tasks_by_state.pending > 0 ? "SeaworthyTaskWaits" : "SeaworthyTasksFail",
      summary: SUMMARIES.service,
      object: service.name,
      text: `service ${service.name} has ${service.running_tasks} of ${service.desired_tasks} tasks`,
      href: `#/services/${encodeURIComponent(service.name)}`,
    };
  }
}

export const AlertList = ({ list, max = 1_000 }) => html`
  <ul class="problems ${list.length > 4 ? "many" : ""}">
    ${list.slice(0, max).map(
      ({ name, text, href }) => html`<li key=${text}>
        ${href ? html`<a href=${href}>${text}</a>` : text}
        ${name && html` <a class="advice" href=${`#/alerts/${name}`}>What to do</a>`}
      </li>`,
    )}
    ${list.length > max && html`<li><a href="#/alerts">and ${list.length - max} more</a></li>`}
  </ul>
`;

/** The sections of `docs/handbook/alerts.md`, by name. The manager has a copy of that file. */
function useHandbook() {
  const [sections, setSections] = useState(null);
  useEffect(() => {
    const parse = (text) => text.split("\n## ").slice(1).map((part) => part.trim().split("\n\n"));
    fetch("/web/alerts.md")
      .then((response) => response.text())
      .then(parse, () => [])
      .then((all) => setSections(new Map(all.map(([name, ...blocks]) => [name, blocks]))));
  }, []);
  return sections;
}

export function Alerts() {
  const [list, names] = [alerts(), [...(useHandbook()?.keys() ?? [])]];
  return html`
    <header class="page"><h1>Alerts</h1></header>
    ${list.length ? html`<${AlertList} list=${list} />` : html`<p>Nothing needs attention.</p>`}
    <section>
      <h2>Handbook</h2>
      <p class="dim">This page sees the present state. Alerts about rates and latencies need Prometheus.</p>
      <ul class="sections">${names.map((name) => html`<li><a href=${`#/alerts/${name}`}>${name}</a></li>`)}</ul>
    </section>
  `;
}

export function Alert({ name }) {
  const handbook = useHandbook();
  const list = alerts().filter((one) => one.name === name).map(({ text, href }) => ({ text, href }));
  const blocks = handbook?.get(name) ?? [handbook ? "This section of the handbook was not found." : "Loading…"];
  return html`
    <header class="page"><h1>${name}</h1></header>
    ${list.length > 0 && html`<${AlertList} list=${list} />`}
    <section class="handbook">
      <h2>From the handbook</h2>
      ${blocks.map(block)}
      <p class="note dim">Times and counts are those of the rule for Prometheus. This page does not wait for them.</p>
    </section>
  `;
}

/** The file has only paragraphs, numbered lists, code and links to other files of the handbook. */
function block(text) {
  const [before, ...items] = text.split(/^\d+\. /m);
  return before ? html`<p>${inline(text)}</p>` : html`<ol>${items.map((one) => html`<li>${inline(one)}</li>`)}</ol>`;
}

const inline = (text) =>
  text
    .replace(/\[([^\]]+)\]\(([^)]+)\)/g, "“$1” (`handbook/$2`)")
    .split("`")
    .map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));
