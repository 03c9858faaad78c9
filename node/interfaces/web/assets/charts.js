// Charts of one service. Managers keep no history, so they begin when its page is first opened.

import { html, useState } from "./ui.js";
import { get } from "./client.js";
import { state } from "./cluster.js";
import { usePoll } from "./parts.js";
import { clockTime, duration, size } from "./words.js";

const SPAN_MIN_MS = 60_000;
const SPAN_MAX_MS = 900_000;
/** Readings further apart are not joined: the tab was hidden, or showed another page. */
const GAP_MS = 60_000;

const digits = (value) => value.toLocaleString("en", { maximumSignificantDigits: 3 });
const perSecond = (value) => `${digits(value)}/s`;
/** `least` is the lowest top of the scale, so that noise stays small. */
const CHARTS = [
  { key: "cpu", name: "Processor", least: 10, text: (value) => `${value.toFixed(1)} %` },
  { key: "memory", name: "Memory", least: 2 ** 20, text: size },
  { key: "requests", name: "Requests", least: 1, text: perSecond },
  { key: "errors", name: "Errors", least: 1, text: perSecond },
];

/** The points and the last counters of each service, by its id. */
const histories = new Map();

const sum = (items, value) => items.reduce((total, item) => total + value(item), 0);

/** Growth per second of counters `[key, value, ms]`. One that is new or began again has none. */
function rate(counters, before) {
  if (!before) return null;
  const known = new Map(before.map(([key, ...rest]) => [key, rest]));
  return sum(counters, ([key, value, ms]) => {
    const [old, oldMs] = known.get(key) ?? [];
    return value >= old && ms > oldMs ? (1_000 * (value - old)) / (ms - oldMs) : 0;
  });
}

async function read({ id, name }) {
  const service = encodeURIComponent(name);
  const [usage, { nodes }] = await Promise.all([
    get(`/v1/usage?service=${service}&consistency=local`),
    get(`/v1/services/${service}/traffic?consistency=local`),
  ]);
  const ms = Date.now();
  const answered = nodes.filter((node) => !node.error);
  const calls = (field) =>
    answered.map(({ node, traffic }) => [node, sum(traffic?.callers ?? [], (one) => one[field]), ms]);
  const counters = {
    // Ten milliseconds in a second are one percent of a core.
    cpu: usage.tasks.map((task) => [task.task, task.cpu_ms / 10, task.measured_ms]),
    requests: calls("calls"),
    errors: calls("errors"),
  };
  const history = histories.get(id) ?? { points: [] };
  const isJoined = ms - history.points.at(-1)?.ms < GAP_MS;
  const point = { ms, isJoined, memory: sum(usage.tasks, (task) => task.memory_bytes) };
  for (const key in counters) point[key] = rate(counters[key], isJoined && history.counters[key]);
  const points = [...history.points.filter((old) => ms - old.ms < SPAN_MAX_MS), point];
  histories.set(id, { points, counters });
  return { isPartial: usage.errors.length > 0 || answered.length < nodes.length };
}

export function Charts({ service }) {
  const { value, error } = usePoll(() => read(service), [service.id], 2_000 + 30 * state.nodes.length);
  const [pointed, setPointed] = useState(null);
  const points = histories.get(service.id)?.points ?? [];
  const endMs = points.at(-1)?.ms ?? 0;
  const spanMs = Math.max(SPAN_MIN_MS, endMs - (points[0]?.ms ?? 0));
  const x = (point) => 100 - (100 * (endMs - point.ms)) / spanMs;
  const marked = pointed !== null && points.find((point) => x(point) >= pointed);
  return html`
    <section>
      <h2>Usage <span class="dim">${marked ? `at ${clockTime(marked.ms)}` : `last ${duration(spanMs)}`}</span></h2>
      <div class="charts">
        ${CHARTS.map((chart) => html`<${Chart} ...${{ chart, points, x, marked }} onPoint=${setPointed} />`)}
      </div>
      ${error && html`<p class="note problem">The usage cannot be read: ${error.message}</p>`}
      ${value?.isPartial && html`<p class="note problem">These sums lack workers that do not respond.</p>`}
    </section>
  `;
}

function Chart({ chart: { key, name, least, text }, points, x, marked, onPoint }) {
  const peak = Math.max(0, ...points.map((point) => point[key]));
  const y = (point) => 98 - (88 * point[key]) / Math.max(least, peak);
  const line = points.map((point, at) => {
    const isJoined = point.isJoined && at > 0 && points[at - 1][key] !== null;
    return point[key] === null ? "" : `${isJoined ? "L" : "M"}${x(point)} ${y(point)}h0`;
  });
  const shown = (marked || points.at(-1))?.[key] ?? null;
  const move = ({ clientX, currentTarget }) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    onPoint((100 * (clientX - left)) / width);
  };
  return html`
    <figure class=${key === "errors" && peak > 0 ? "problem" : ""}>
      <figcaption>${name} <b>${shown === null ? "–" : text(shown)}</b> <span class="dim">peak ${text(peak)}</span></figcaption>
      <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true"
        onPointerMove=${move} onPointerLeave=${() => onPoint(null)}>
        ${marked && html`<path class="cursor" d="M${x(marked)} 0V100" />`}
        <path d=${line.join("")} />
      </svg>
    </figure>
  `;
}
