// Topics: the list with the lag of their consumer groups, and one topic with its partitions.

import { html, useState } from "./ui.js";
import { get } from "./client.js";
import { state } from "./cluster.js";
import { Filter, State, Table, usePoll } from "./parts.js";
import { count, size } from "./words.js";

/** Each group costs a request, so only the first ones are read. */
const GROUPS_MAX = 50;

/** The consumer groups of one topic or of all, with their offsets, and the groups left unread. */
async function readGroups(topic) {
  const listed = await get("/v1/groups?forward=true");
  const wanted = listed.groups.filter((group) => !topic || group.topics.includes(topic));
  const groups = [];
  for (const { name } of wanted.slice(0, GROUPS_MAX)) {
    // It may have been deleted meanwhile.
    const group = await get(`/v1/groups/${encodeURIComponent(name)}?forward=true`).catch(() => null);
    if (group?.offsets) groups.push(group);
  }
  return { groups, isPartial: wanted.length > groups.length || Boolean(listed.continue) };
}

/** The groups that have offsets in a topic. A lag is NaN if the end of a partition is unknown. */
function readersOf(topic, groups = []) {
  return groups.flatMap((group) => {
    const offsets = group.offsets.filter((one) => one.topic === topic && one.offset != null);
    const lag = offsets.reduce((sum, one) => sum + (one.lag ?? NaN), 0);
    return offsets.length ? [{ ...group, lag }] : [];
  });
}

function topicState(topic) {
  if (topic.without_leader) return { word: "unavailable", kind: "bad" };
  if (topic.full) return { word: "rejecting writes", kind: "bad" };
  if (topic.under_replicated) return { word: "under-replicated", kind: "wait" };
  return { word: "in sync", kind: "ok" };
}

const name = { name: "Name", width: "minmax(6rem, 1fr)", cell: (one) => one.name, class: "name" };
const number = (name, cell, wide) => ({ name, width: "6rem", cell, class: "number", wide });

const TOPIC_COLUMNS = [
  name,
  { name: "State", width: "10rem", cell: (one) => html`<${State} state=${topicState(one)} />` },
  number("Partitions", (one) => one.partitions, true),
  number("Replicas", (one) => one.replicas, true),
  number("Max lag", ({ readers }) => readers.length > 0 && count(Math.max(...readers.map((one) => one.lag)))),
  {
    name: "Consumer groups",
    width: "minmax(0, 2fr)",
    cell: ({ readers }) => readers.map((one) => one.name).join(", "),
    class: "dim",
    wide: true,
  },
];

const GROUP_COLUMNS = [
  name,
  { name: "State", width: "10rem", cell: (one) => one.state, wide: true },
  number("Members", (one) => one.members.length),
  number("Lag", (one) => count(one.lag)),
];

const PARTITION_COLUMNS = [
  { name: "Partition", width: "5rem", cell: (one) => one.partition },
  { name: "Leader", width: "minmax(0, 1fr)", cell: (one) => one.leader?.name ?? "none" },
  { name: "Replicas", width: "minmax(0, 1fr)", cell: (one) => one.replicas.join(", "), wide: true },
  { name: "In sync", width: "minmax(0, 1fr)", cell: (one) => one.in_sync.join(", "), wide: true },
  number("Size", (one) => one.bytes != null && size(one.bytes), true),
  number("End offset", (one) => count(one.end_offset)),
];

const LagNote = ({ groups: { value, error } }) => html`
  <p class="note ${error ? "problem" : "dim"}">
    ${error ? `Cannot load consumer lag: ${error.message}` : "Lag is the number of records after a group's committed offsets."}
    ${value?.isPartial && " Not all groups are shown: see seaworthy group ls."}
  </p>
`;

export function Topics() {
  const [filter, setFilter] = useState("");
  const hasTopics = state.topics.length > 0;
  const groups = usePoll(async () => hasTopics && readGroups(), [hasTopics]);
  const topics = state.topics
    .filter((one) => one.name.toLowerCase().includes(filter))
    .map((one) => ({ ...one, readers: readersOf(one.name, groups.value?.groups) }));
  const none = state.topicsProblem ?? html`No topics yet. Create one: <code>seaworthy topic create orders</code>`;
  return html`
    <header class="page">
      <h1>Topics</h1>
      <${Filter} value=${filter} onChange=${setFilter} label="Filter topics" />
    </header>
    <${Table} label="Topics" columns=${TOPIC_COLUMNS} items=${topics} keyOf=${(one) => one.name}
      href=${(one) => `#/topics/${encodeURIComponent(one.name)}`}
      empty=${hasTopics ? "No topics match." : none} />
    ${hasTopics && html`<${LagNote} groups=${groups} />`}
  `;
}

export function Topic({ name }) {
  const shown = usePoll(() => get(`/v1/topics/${encodeURIComponent(name)}?consistency=local`), [name]);
  const groups = usePoll(() => readGroups(name), [name]);
  const topic = state.topics.find((one) => one.name === name);
  if (!topic) return html`<h1>Topic ${name}</h1><p class="empty">There is no topic with this name.</p>`;
  return html`
    <header class="page"><h1>${name} <${State} state=${topicState(topic)} /></h1></header>
    <section>
      <h2>Consumer groups</h2>
      <${Table} label="Consumer groups" columns=${GROUP_COLUMNS} keyOf=${(one) => one.name}
        items=${readersOf(name, groups.value?.groups)}
        empty=${groups.value && "No group has committed an offset."} />
      <${LagNote} groups=${groups} />
    </section>
    <section>
      <h2>Partitions</h2>
      <${Table} label="Partitions" columns=${PARTITION_COLUMNS} keyOf=${(one) => one.partition}
        items=${shown.value?.partitions ?? []} empty=${shown.error?.message ?? "Loading…"} />
    </section>
  `;
}
