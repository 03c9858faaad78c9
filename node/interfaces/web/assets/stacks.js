// Stacks with their services and ports, and volumes.

import { html } from "./ui.js";
import { get, getList } from "./client.js";
import { state } from "./cluster.js";
import { Lifecycle } from "./actions.js";
import { useNodesUsage } from "./charts.js";
import { Logs } from "./logs.js";
import { Ago, Facts, Share, State, Table, usePoll } from "./parts.js";
import { Timeline } from "./timeline.js";
import { byName, duration, serviceState, size, wantedTasks } from "./words.js";

const link = (kind, name) => html`<a href=${`#/${kind}/${encodeURIComponent(name)}`}>${name}</a>`;
const spaced = (items) => items.map((item, at) => html`${at > 0 && ", "}${item}`);
const hostOf = (node) => node?.address.replace(/:\d+$/, "");

/** A host on which published ports answer: that of this page, if it has a worker. */
function workerHost() {
  const hosts = state.nodes.filter((node) => node.role === "worker" && node.status === "ready").map(hostOf);
  return hosts.includes(location.hostname) ? location.hostname : hosts[0];
}

/** The published ports and routes of a service; as links, if a browser can reach them. */
export function Ports({ spec }) {
  const worker = workerHost();
  const open = (isSecure, host, rest, text) =>
    host
      ? html`<a href=${`${isSecure ? "https" : "http"}://${host}:${rest}`} target="_blank" rel="noreferrer">${text}</a>`
      : text;
  const ports = (spec.ports ?? []).map(({ host: port, target, protocol, mode }) => {
    const note = protocol ?? mode; // Absent for TCP on all workers.
    return note ? `${port}/${note}` : open([port, target].includes(443), worker, port, port);
  });
  const routes = (spec.routes ?? []).map(({ host, path, port, certificate }) => {
    const rest = `${port || (certificate ? 443 : 80)}${path}`;
    return open(certificate, host === "*" ? worker : !host.includes("*") && host, rest, `${host}:${rest}`);
  });
  return spaced([...ports, ...routes]);
}

const SERVICE_COLUMNS = [
  { name: "Service", width: "minmax(7rem, 1.2fr)", cell: (one) => link("services", one.name), class: "links" },
  {
    name: "Running",
    width: "9rem",
    cell: (one) => html`<${Share} have=${one.running_tasks} want=${wantedTasks(one)} />`,
  },
  {
    name: "State",
    width: "minmax(9rem, 0.8fr)",
    cell: (one) => html`<${State} state=${serviceState(one, state.health)} />`,
    wide: true,
  },
  { name: "Ports", width: "minmax(0, 2fr)", cell: (one) => html`<${Ports} spec=${one.spec} />`, class: "links" },
];

const VOLUME_COLUMNS = [
  { name: "Name", width: "minmax(7rem, 1.2fr)", cell: (one) => one.name, class: "name" },
  {
    name: "Node",
    width: "minmax(4rem, 1fr)",
    cell: (one) => (one.node_removed ? "removed" : one.node ? link("nodes", one.node) : "not used yet"),
    class: "links",
  },
  {
    name: "Services",
    width: "minmax(0, 2fr)",
    cell: (one) => spaced(one.services.map((name) => link("services", name))),
    class: "links",
    wide: true,
  },
  { name: "Size", width: "minmax(4rem, 1fr)", cell: volumeSize, class: "number" },
  {
    name: "Last backup",
    width: "minmax(5rem, 1fr)",
    cell: ({ backupMs }) => (backupMs ? html`<${Ago} ms=${backupMs} /> ago` : "never"),
    class: "number",
  },
];

export function Stacks() {
  const services = [...state.services.values()].filter((one) => one.spec.stack).sort(byName);
  const stacks = [...Map.groupBy(services, (one) => one.spec.stack)];
  return html`
    <header class="page"><h1>Stacks and volumes</h1></header>
    ${
      stacks.length === 0 &&
      html`<p class="empty">No stacks yet. Run a Compose file: <code>seaworthy apply -f compose.yaml</code></p>`
    }
    ${stacks.map(
      ([name, members]) => html`<section key=${name}>
        <h2>Stack ${link("stacks", name)}</h2>
        <${Table} label=${`Services of ${name}`} columns=${SERVICE_COLUMNS} items=${members} keyOf=${(one) => one.id} />
      </section>`,
    )}
    <${Volumes} />
  `;
}

export function Stack({ name }) {
  const services = [...state.services.values()].filter((service) => service.spec.stack === name).sort(byName);
  return html`
    <header class="page">
      <h1>Stack ${name}</h1>
      <div class="actions"><${Lifecycle} name=${`stack ${name}`} stack=${name} services=${services} /></div>
    </header>
    <${Table} label="Services" columns=${SERVICE_COLUMNS} items=${services} keyOf=${(service) => service.id}
      empty="This stack has no services." />
    <${Timeline} ...${{ name, services }} />
    ${services.length > 0 && html`<${Logs} services=${services} />`}
    <${Volumes} stack=${name} />
  `;
}

function volumeSize({ usedBytes, size_bytes: limit, worker_path }) {
  const used = usedBytes === undefined || worker_path ? "–" : size(usedBytes);
  return limit ? `${used} of ${size(limit)}` : used;
}

/** All volumes, or those of a `stack`. */
function Volumes({ stack }) {
  const read = () => Promise.all([getList("/v1/volumes?consistency=local", "volumes"), get("/v1/backup?consistency=local")]);
  const { value: [all, { status } = {}] = [], error } = usePoll(read, []);
  const usage = useNodesUsage().value?.nodes;
  const volumes = all?.filter((volume) => !stack || volume.stack === stack).map((volume) => ({
    ...volume,
    usedBytes: volume.replication?.used_bytes ?? usage?.[volume.node]?.volumes_bytes[`${volume.name}.${volume.copy}`],
    backupMs: status.volumes_ms[volume.name],
  }));
  return html`
    <section>
      <h2>Volumes</h2>
      ${error && html`<p class="problem">${error.message}</p>`}
      ${
        volumes &&
        html`<${Table} label="Volumes" columns=${VOLUME_COLUMNS} items=${volumes} keyOf=${(volume) => volume.name} empty="No volumes." />`
      }
    </section>
    <${Replicas} volumes=${volumes?.filter((volume) => volume.replication) ?? []} />
    ${status && !stack && html`<${Backups} ...${status} />`}
  `;
}

const REPLICATION_KINDS = { healthy: "ok", unused: "off", creating: "wait", degraded: "busy" };

function replicaText({ node, voter, state, error, rebuilt_percent: percent }) {
  if (state === "current") return voter ? node : `${node} (joining)`;
  const word = state?.replace("_", " ") ?? error ?? "starting";
  return `${node} (${word}${percent === undefined ? "" : ` ${percent}%`})`;
}

const REPLICA_COLUMNS = [
  VOLUME_COLUMNS[0],
  {
    name: "Status",
    width: "minmax(6rem, 1fr)",
    cell: ({ replication: { status } }) => html`<${State} state=${{ word: status, kind: REPLICATION_KINDS[status] ?? "bad" }} />`,
  },
  { name: "Replicas", width: "minmax(0, 3fr)", cell: (volume) => volume.replication.replicas.map(replicaText).join(", ") },
];

const Replicas = ({ volumes }) =>
  volumes.length > 0 &&
  html`<section>
    <h2>Replication</h2>
    <${Table} label="Replication" columns=${REPLICA_COLUMNS} items=${volumes} keyOf=${(volume) => volume.name} />
  </section>`;

const Backups = ({ schedule, scheduled, manual }) => html`
  <section>
    <h2>Backups</h2>
    ${
      schedule
        ? html`<${Facts} facts=${[
            ["Storage", schedule.storage],
            ["Interval", duration(schedule.interval_ms)],
            ["Backups kept", schedule.keep],
            ["Last successful", scheduled.last_good ? html`<${Ago} ms=${scheduled.last_good.ended_ms} /> ago` : "none yet"],
          ]} />`
        : html`<p class="empty">No schedule yet. Set one: <code>seaworthy backup schedule set --storage s3://BUCKET</code></p>`
    }
    ${[scheduled, manual].map(({ failure }) => failure && html`<p class="note problem">Failed: ${failure.error}</p>`)}
  </section>
`;
