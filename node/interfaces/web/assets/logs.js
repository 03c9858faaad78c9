// The live logs of a service or a stack: both streams of all tasks, merged by time.

import { html, useLayoutEffect, useMemo, useRef, useState } from "./ui.js";
import { get } from "./client.js";
import { state } from "./cluster.js";
import { Filter, usePoll } from "./parts.js";
import { decode } from "./tasks.js";
import { clockTime, hasEnded } from "./words.js";

const TASKS_MAX = 20;
const TAIL_LINES = 100;
const LINES_MAX = 1_000;
const LINE_CHARS_MAX = 4_000;
/** A worker that does not respond holds up the other tasks, so it is left alone for this time. */
const RETRY_MS = 30_000;

/** Adds the new lines of one stream to `log`. */
async function readStream(log, task, stream) {
  const cursor = (log.cursors[`${task.id} ${stream}`] ??= {});
  if (cursor.isComplete) return;
  const from = cursor.offset === undefined ? `tail=${TAIL_LINES}` : `since_offset=${cursor.offset}`;
  const page = await get(`/v1/tasks/${task.id}/logs?consistency=local&timestamps=true&stream=${stream}&${from}`);
  const lines = (page.text ?? decode(page.text_base64 ?? "")).split("\n").filter(Boolean);
  // A task that writes more than can be shown continues at its end.
  cursor.offset = lines.length > LINES_MAX ? undefined : page.next_offset;
  cursor.isComplete = hasEnded(task) && lines.length === 0;
  if (cursor.offset === undefined) return;
  for (const line of lines) {
    const [time] = line.split(" ", 1);
    const text = line.slice(time.length + 1, LINE_CHARS_MAX).replace(/\x1b\[[\d;]*[a-zA-Z]/g, "");
    log.lines.push({ id: log.count++, time, shownTime: clockTime(time), source: `${task.service}.${task.slot}`, text });
  }
}

async function read(log, serviceIds) {
  const hasStarted = (task) => task.node && !["pending", "assigned", "rejected"].includes(task.state);
  const tasks = [...state.tasks.values()]
    .filter((task) => serviceIds.includes(task.service_id) && hasStarted(task) && !task.lost_ms)
    .sort((a, b) => hasEnded(a) - hasEnded(b) || b.id - a.id);
  for (const [node, { ms }] of log.failures) if (Date.now() - ms > RETRY_MS) log.failures.delete(node);
  // One task at a time: the browser has few connections, and the rest of the page needs them.
  for (const task of tasks.slice(0, TASKS_MAX)) {
    const isDown = state.nodes.some((node) => node.worker && node.name === task.node && node.status === "down");
    if (isDown || log.failures.has(task.node)) continue;
    const results = await Promise.allSettled(["stdout", "stderr"].map((stream) => readStream(log, task, stream)));
    const error = results.find(({ reason }) => reason && reason.status !== 404)?.reason;
    if (error) log.failures.set(task.node, { ms: Date.now(), message: error.message });
  }
  log.lines = log.lines.sort((a, b) => (a.time > b.time) - (a.time < b.time)).slice(-LINES_MAX);
  return { lines: [...log.lines], isCut: tasks.filter((task) => !hasEnded(task)).length > TASKS_MAX };
}

export function Logs({ services }) {
  const ids = services.map((service) => service.id);
  const log = useMemo(() => ({ cursors: {}, failures: new Map(), lines: [], count: 0 }), [ids.join()]);
  const { value } = usePoll(() => read(log, ids), [log], 1_000);
  const [filter, setFilter] = useState("");
  // While somebody has scrolled up, the lines stay as they are.
  const [held, setHeld] = useState(null);
  const lines = held ?? value?.lines;
  const view = useRef(null);
  const rows = useMemo(() => {
    const matches = (line) => `${line.source} ${line.text}`.toLowerCase().includes(filter);
    return (lines ?? []).filter(matches).map(
      (line) => html`<span key=${line.id}><span class="dim">${line.shownTime} ${line.source}</span> ${line.text}${"\n"}</span>`,
    );
  }, [lines, filter]);
  useLayoutEffect(() => {
    if (!held) view.current.scrollTop = view.current.scrollHeight;
  }, [rows, held]);
  const onScroll = ({ target }) => setHeld(target.scrollHeight - target.scrollTop - target.clientHeight < 20 ? null : lines);
  return html`
    <section class="logs">
      <div class="page">
        <h2>Logs ${held && html`<button class="quiet" onClick=${() => setHeld(null)}>Paused: resume</button>`}</h2>
        <${Filter} value=${filter} onChange=${setFilter} label="Filter logs" />
      </div>
      <pre class="output" tabindex="0" aria-label="Logs" ref=${view} onScroll=${onScroll}>${
        rows.length ? rows : !value ? "Loading…" : filter ? "No lines match." : "No output yet."
      }</pre>
      ${value?.isCut && html`<p class="note dim">Showing the newest ${TASKS_MAX} tasks. To see all of them, run <code>seaworthy service logs</code></p>`}
      ${[...log.failures.values()].map(({ message }) => html`<p class="note problem">${message}</p>`)}
    </section>
  `;
}
