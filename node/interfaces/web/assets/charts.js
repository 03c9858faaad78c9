// What machines and services use. Each worker keeps its last hour in memory.

import { html, useState } from "./ui.js";
import { get } from "./client.js";
import { state } from "./cluster.js";
import { usePoll } from "./parts.js";
import { clockTime, duration, size } from "./words.js";

/** The interval of the workers' samples. */
const STEP_MS = 10_000;
const STEPS_MIN = 6;
const STEPS_MAX = 360;

const digits = (value) => value.toLocaleString("en", { maximumSignificantDigits: 3 });
const perSecond = (value) => `${digits(value)}/s`;
/** `least` is the lowest top of the scale, so that noise stays small. */
const CPU = { key: "cpu_percent", name: "CPU", least: 10, text: (value) => `${value.toFixed(1)} %` };
const MEMORY = { key: "memory_bytes", name: "Memory", least: 2 ** 20, text: size };
const SERVICE_CHARTS = [
  CPU,
  MEMORY,
  { key: "calls_per_s", name: "Requests", least: 1, text: perSecond },
  { key: "errors_per_s", name: "Errors", least: 1, text: perSecond },
];
const nodeCharts = ({ memory_bytes_max = 0, disk_bytes_max = 0 } = {}) => [
  { ...CPU, least: 100 },
  { ...MEMORY, name: `Memory (${size(memory_bytes_max)})`, least: memory_bytes_max || 1 },
  { key: "disk_bytes", name: `Disk (${size(disk_bytes_max)})`, least: disk_bytes_max || 1, text: size },
];

/** The manager asks every worker for each response. */
export function useNodesUsage(query = "") {
  const read = async () => ({ ...(await get(`/v1/usage/nodes?consistency=local${query}`)), ms: Date.now() });
  return usePoll(read, [query], (query ? STEP_MS / 2 : 2_000) + 30 * state.nodes.length);
}

/** The sums over all workers, oldest first. Workers sample at different times. */
function sums({ nodes, ms }, charts) {
  const points = [];
  for (const { history } of Object.values(nodes)) {
    let at = history.length - 1;
    for (let step = 0; step <= STEPS_MAX; step++) {
      while (history[at]?.age_ms < step * STEP_MS) at--;
      if (!(history[at]?.age_ms < (step + 2) * STEP_MS)) continue;
      const point = (points[step] ??= { step, ms: ms - step * STEP_MS });
      for (const { key } of charts) point[key] = (point[key] ?? 0) + history[at][key];
    }
  }
  return points.filter(Boolean).reverse();
}

/** The charts of the `service` or the `node` with this name. */
export function Charts({ service, node }) {
  const { value, error } = useNodesUsage(`&${new URLSearchParams(node ? { node } : { service })}`);
  const [pointed, setPointed] = useState(null);
  const charts = node ? nodeCharts(value?.nodes[node]) : SERVICE_CHARTS;
  const points = value ? sums(value, charts) : [];
  const steps = Math.max(STEPS_MIN, points[0]?.step ?? 0);
  const x = (point) => 100 - (100 * point.step) / steps;
  const marked = pointed !== null && points.find((point) => x(point) >= pointed);
  return html`
    <section>
      <h2>Usage <span class="dim">${marked ? `at ${clockTime(marked.ms)}` : `last ${duration(steps * STEP_MS)}`}</span></h2>
      <div class="charts">
        ${charts.map((chart) => html`<${Chart} ...${{ chart, points, x, marked }} onPoint=${setPointed} />`)}
      </div>
      ${error && html`<p class="note problem">Cannot load resource usage: ${error.message}</p>`}
      ${value?.errors.length > 0 && html`<p class="note problem">Incomplete: ${value.errors.slice(0, 3).join("; ")}.</p>`}
    </section>
  `;
}

function Chart({ chart: { key, name, least, text }, points, x, marked, onPoint }) {
  const peak = Math.max(0, ...points.map((point) => point[key]));
  const y = (point) => 98 - (88 * point[key]) / Math.max(least, peak);
  const line = points.map((point, at) => `${points[at - 1]?.step === point.step + 1 ? "L" : "M"}${x(point)} ${y(point)}h0`);
  const shown = (marked || points.at(-1))?.[key] ?? null;
  const move = ({ clientX, currentTarget }) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    onPoint((100 * (clientX - left)) / width);
  };
  return html`
    <figure class=${key === "errors_per_s" && peak > 0 ? "problem" : ""}>
      <figcaption>${name} <b>${shown === null ? "–" : text(shown)}</b> <span class="dim">peak ${text(peak)}</span></figcaption>
      <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true"
        onPointerMove=${move} onPointerLeave=${() => onPoint(null)}>
        ${marked && html`<path class="cursor" d="M${x(marked)} 0V100" />`}
        <path d=${line.join("")} />
      </svg>
    </figure>
  `;
}
