// Nodes: the list, and one worker with its tasks.

import { html, useMemo, useState } from "./ui.js";
import { state } from "./cluster.js";
import { NodeActions } from "./actions.js";
import { Charts, useNodesUsage } from "./charts.js";
import { Ago, Events, Facts, Filter, State, Table } from "./parts.js";
import { TaskTable } from "./tasks.js";
import { Effects } from "./what-if.js";
import { byName, cores, nodeState, size } from "./words.js";

const labels = (node) =>
  Object.entries(node.worker?.labels ?? {})
    .map(([key, value]) => (value ? `${key}=${value}` : key))
    .join(" ");

/** Reserved and available CPU and memory. */
function resources({ worker }) {
  if (!worker) return "";
  const { capacity, reserved } = worker;
  const memory = `${size(reserved.memory_bytes)} of ${size(capacity.memory_bytes)}`;
  return `${cores(reserved.cpu_milli)} of ${cores(capacity.cpu_milli)} CPU, ${memory}`;
}

/** A column with the share of a machine's resource that is in use. */
const meter = (name, percentOf) => ({
  name,
  width: "9rem",
  wide: true,
  cell({ usage }) {
    if (!usage?.latest) return "";
    const percent = Math.round(percentOf(usage.latest, usage));
    return html`<span class="share ${percent >= 90 ? "less" : ""}">
      <span class="number">${percent} %</span>
      <span class="bar" aria-hidden="true"><span style=${{ width: `${percent}%` }}></span></span>
    </span>`;
  },
});

const COLUMNS = [
  { name: "Name", width: "minmax(6rem, 1fr)", cell: (node) => node.name, class: "name" },
  { name: "Role", width: "5.5rem", cell: (node) => node.role, wide: true },
  {
    name: "State",
    width: "minmax(7.5rem, 0.8fr)",
    cell: (node) => html`<${State} state=${nodeState(node)} />`,
  },
  { name: "Tasks", width: "4rem", cell: (node) => node.worker?.tasks ?? "", class: "number" },
  meter("CPU", (used) => used.cpu_percent),
  meter("Memory", (used, all) => (100 * used.memory_bytes) / all.memory_bytes_max),
  meter("Disk", (used, all) => (100 * used.disk_bytes) / all.disk_bytes_max),
  { name: "Labels", width: "minmax(0, 1fr)", cell: labels, class: "dim", wide: true },
  {
    name: "Address",
    width: "minmax(0, 1fr)",
    cell: (node) => node.address,
    class: "dim",
    wide: true,
  },
];

export function Nodes() {
  const [filter, setFilter] = useState("");
  const nodes = useMemo(() => {
    const text = (node) => `${node.name} ${node.role} ${nodeState(node).word} ${labels(node)}`;
    const fits = (node) => text(node).toLowerCase().includes(filter);
    return state.nodes.filter(fits).sort((a, b) => a.role.localeCompare(b.role) || byName(a, b));
  }, [state.changes.nodes, filter]);
  const usage = useNodesUsage().value?.nodes;
  const rows = nodes.map((node) => ({ ...node, usage: node.worker && usage?.[node.name] }));
  return html`
    <header class="page">
      <h1>Nodes</h1>
      <${Filter} value=${filter} onChange=${setFilter} label="Filter by name, state or label" />
    </header>
    <${Table} label="Nodes" columns=${COLUMNS} items=${rows} keyOf=${(node) => `${node.role}${node.id}`}
      href=${(node) => `#/nodes/${encodeURIComponent(node.name)}`} empty="No nodes match." />
  `;
}

const DISK_USES = {
  containers: "Container files and logs",
  topics: "Topics",
  keys: "Keys",
  images: "Images",
  other: "Other files",
};

const DISK_COLUMNS = [
  { name: "Stack", width: "minmax(6rem, 1fr)", cell: (user) => user.stack, class: "name" },
  {
    name: "Data",
    width: "minmax(8rem, 2fr)",
    cell: (user) => DISK_USES[user.kind] ?? `Volume ${user.name}`,
  },
  { name: "Size", width: "7rem", cell: (user) => size(user.bytes), class: "number" },
];

/** Who uses the disk of a worker, the largest first. */
function DiskUsers({ node }) {
  const disk = useNodesUsage(`&${new URLSearchParams({ node })}`).value?.nodes[node]?.disk;
  if (!disk?.size_bytes) return "";
  return html`
    <section>
      <h2>Disk</h2>
      <p class="dim">${size(disk.spare_bytes)} of ${size(disk.size_bytes)} are left for stacks.</p>
      <${Table} label="Disk usage" columns=${DISK_COLUMNS} items=${disk.users}
        keyOf=${(user) => `${user.stack}/${user.kind}/${user.name}`} empty="Nothing is stored." />
    </section>
  `;
}

export function Node({ name }) {
  const node = state.nodes.findLast((one) => one.name === name);
  const tasks = useMemo(
    () => [...state.tasks.values()].filter((task) => node?.worker && task.node_id === node.id),
    [state.changes.tasks, node?.id],
  );
  if (!node)
    return html`<h1>Node ${name}</h1><p class="empty">There is no node with this name.</p>`;
  const { worker } = node;
  const events = state.events.filter(
    (event) => event.node === name && event.kind.startsWith("node."),
  );
  return html`
    <header class="page">
      <h1>${name} <${State} state=${nodeState(node)} /></h1>
      ${worker && html`<${NodeActions} node=${node} tasks=${tasks} />`}
    </header>
    <${Facts} facts=${[
      ["Role", node.role],
      ["Address", node.address],
      node.release && ["Release", node.release.version],
      worker && ["Reserved", resources(node)],
      worker && ["Platform", worker.platform],
      worker && labels(node) && ["Labels", labels(node)],
      worker && ["Since", html`<${Ago} ms=${worker.changed_ms} />`],
    ]} />
    ${worker && html`<${Charts} node=${name} />`}
    ${worker && html`<${DiskUsers} node=${name} />`}
    ${worker && html`<section><h2>Tasks</h2><${TaskTable} tasks=${tasks} of="node" /></section>`}
    <${Effects} target=${name} />
    ${worker && html`<section><h2>Events</h2><${Events} events=${events} empty="No recent events." /></section>`}
  `;
}
