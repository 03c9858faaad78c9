// Stacks with their services and ports, and volumes.

import { html } from "./ui.js";
import { getList } from "./client.js";
import { state } from "./cluster.js";
import { Share, State, Table, usePoll } from "./parts.js";
import { byName, serviceState } from "./words.js";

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
    width: "8rem",
    cell: (one) => html`<${Share} have=${one.running_tasks} want=${one.desired_tasks} />`,
  },
  {
    name: "State",
    width: "minmax(9rem, 0.8fr)",
    cell: (one) => html`<${State} state=${serviceState(one)} />`,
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
  },
];

export function Stacks() {
  const services = [...state.services.values()].filter((one) => one.spec.stack).sort(byName);
  const stacks = [...Map.groupBy(services, (one) => one.spec.stack)];
  const { value: volumes, error } = usePoll(() => getList("/v1/volumes?consistency=local", "volumes"), []);
  return html`
    <header class="page"><h1>Stacks and volumes</h1></header>
    ${
      stacks.length === 0 &&
      html`<p class="empty">No stacks yet. Run a Compose file: <code>seaworthy apply -f compose.yaml</code></p>`
    }
    ${stacks.map(
      ([name, members]) => html`<section key=${name}>
        <h2>Stack ${name}</h2>
        <${Table} label=${`Services of ${name}`} columns=${SERVICE_COLUMNS} items=${members} keyOf=${(one) => one.id} />
      </section>`,
    )}
    <section>
      <h2>Volumes</h2>
      ${error && html`<p class="problem">${error.message}</p>`}
      ${
        volumes &&
        html`<${Table} label="Volumes" columns=${VOLUME_COLUMNS} items=${volumes} keyOf=${(one) => one.name} empty="No volumes." />`
      }
    </section>
  `;
}
