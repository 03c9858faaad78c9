// Tasks: tables, and one task with its output.

import { html, useEffect, useMemo, useRef, useState } from "./ui.js";
import { get } from "./client.js";
import { state } from "./cluster.js";
import { Console } from "./console.js";
import { Ago, Events, Facts, Filter, State, Table } from "./parts.js";
import { hasConsole, hasEnded, plural, taskState } from "./words.js";

const COLUMNS = [
  {
    name: "Task",
    width: "minmax(7rem, 1fr)",
    cell: (task) => `${task.service}.${task.slot}`,
    class: "name",
  },
  {
    name: "State",
    width: "minmax(6.5rem, 0.7fr)",
    cell: (task) => html`<${State} state=${taskState(task)} />`,
  },
  { name: "Node", width: "minmax(4rem, 0.7fr)", cell: (task) => task.node ?? "–", of: "node" },
  {
    name: "In state",
    width: "4rem",
    cell: (task) => html`<${Ago} ms=${task.changed_ms} />`,
    class: "number",
  },
  { name: "Version", width: "4.5rem", cell: (task) => task.version, class: "number", wide: true },
  {
    name: "Message",
    width: "minmax(0, 2fr)",
    cell: (task) => task.message,
    class: "dim",
    wide: true,
  },
];

const byPlace = (a, b) => a.service_id - b.service_id || a.slot - b.slot || b.id - a.id;

/** Ended tasks are history, except a failed one whose slot has no newer task. */
function isCurrent(task, at, sorted) {
  const newer = sorted[at - 1];
  const isNewest = newer?.service_id !== task.service_id || newer.slot !== task.slot;
  return !hasEnded(task) || (isNewest && task.state !== "stopped" && task.desired === "run");
}

/** `of` names the page: a column that is the same in all rows is left out. */
export function TaskTable({ tasks, of }) {
  const [all, setAll] = useState(false);
  const sorted = useMemo(() => tasks.slice().sort(byPlace), [tasks]);
  // Newer tasks of the same slot may be on other nodes.
  const isShown = of === "node" ? (task) => !hasEnded(task) : isCurrent;
  const shown = useMemo(() => (all ? sorted : sorted.filter(isShown)), [sorted, all]);
  const hidden = sorted.length - shown.length;
  return html`
    <${Table} label="Tasks" columns=${COLUMNS.filter((column) => column.of !== of || !of)} items=${shown}
      keyOf=${(task) => task.id} href=${(task) => `#/tasks/${task.id}`} empty="No tasks." />
    ${
      (hidden > 0 || all) &&
      html`<button class="quiet" onClick=${() => setAll(!all)}>
      ${all ? "Hide finished tasks" : `Show ${plural(hidden, "finished task")}`}
    </button>`
    }
  `;
}

export function Tasks() {
  const [filter, setFilter] = useState("");
  const tasks = useMemo(() => {
    const text = (task) => `${task.service}.${task.slot} ${taskState(task).word} ${task.node}`;
    const words = filter.split(/\s+/);
    const fits = (task) => words.every((word) => text(task).toLowerCase().includes(word));
    return [...state.tasks.values()].filter(fits);
  }, [state.changes.tasks, filter]);
  return html`
    <header class="page">
      <h1>Tasks</h1>
      <${Filter} value=${filter} onChange=${setFilter} label="Filter by name, state or node" />
    </header>
    <${TaskTable} tasks=${tasks} />
  `;
}

export function Task({ id }) {
  const task = state.tasks.get(Number(id));
  if (!task)
    return html`<h1>Task ${id}</h1><p class="empty">This task no longer exists.</p>`;
  const events = state.events.filter((event) => event.task === task.id);
  const link = (kind, name) => html`<a href=${`#/${kind}/${encodeURIComponent(name)}`}>${name}</a>`;
  return html`
    <header class="page">
      <h1>${task.service}.${task.slot} <${State} state=${taskState(task)} /></h1>
    </header>
    <${Facts} facts=${[
      ["Service", link("services", task.service)],
      ["Node", task.node ? link("nodes", task.node) : "not assigned"],
      ["Created", html`<${Ago} ms=${task.created_ms} /> ago`],
      ["Attempts", task.attempts],
      task.message && ["Message", task.message],
    ]} />
    <${Output} task=${task} key=${task.id} />
    <${Console} task=${hasConsole(task, state.services.get(task.service_id)) ? task : null} key=${`console ${task.id}`} />
    <section>
      <h2>Events</h2>
      <${Events} events=${events} empty="No recent events." />
    </section>
  `;
}

const OUTPUT_CHARS_MAX = 400_000;
const OUTPUT_MS = 1_000;

/** The end of the task's output, followed while the task runs. */
function Output({ task }) {
  const [stream, setStream] = useState("stdout");
  const [output, setOutput] = useState({ text: "", problem: null });
  const view = useRef(null);
  const isAtEnd = useRef(true);
  const isFirstRead = useRef(true);
  useEffect(() => {
    const path = `/v1/tasks/${task.id}/logs?consistency=local`;
    let timer, from;
    let isOver = false;
    setOutput({ text: "", problem: null });
    const read = async () => {
      const part = from === undefined ? "tail=400" : `since_offset=${from}`;
      try {
        const answer = await get(`${path}&stream=${stream}&${part}`);
        if (isOver) return;
        from = answer.next_offset;
        const text = answer.text ?? decode(answer.text_base64 ?? "");
        // A program that fails at once often writes only to stderr.
        const mayChange = isFirstRead.current;
        isFirstRead.current = false;
        if (mayChange && !text && (await get(`${path}&stream=stderr&tail=1`)).text && !isOver)
          return setStream("stderr");
        if (isOver) return;
        setOutput((old) => ({ text: (old.text + text).slice(-OUTPUT_CHARS_MAX), problem: null }));
      } catch (problem) {
        if (isOver) return;
        setOutput((old) => ({ ...old, problem }));
      }
      if (!hasEnded(state.tasks.get(task.id) ?? { state: "stopped" }))
        timer = setTimeout(read, OUTPUT_MS);
    };
    read();
    return () => ((isOver = true), clearTimeout(timer));
  }, [task.id, stream]);
  useEffect(() => {
    if (isAtEnd.current && view.current) view.current.scrollTop = view.current.scrollHeight;
  }, [output.text]);
  const onScroll = ({ target }) => {
    isAtEnd.current = target.scrollHeight - target.scrollTop - target.clientHeight < 20;
  };
  return html`
    <section>
      <h2>
        Output
        <span class="choice" role="group" aria-label="Stream">
          ${["stdout", "stderr"].map(
            (name) =>
              html`<button aria-pressed=${name === stream} onClick=${() => setStream(name)}>${name}</button>`,
          )}
        </span>
      </h2>
      ${output.problem && html`<p class="problem">${output.problem.message}</p>`}
      <pre class="output" tabindex="0" aria-label="Output" ref=${view} onScroll=${onScroll}>${
        output.text || (output.problem ? "" : `No output on ${stream} yet.`)
      }</pre>
    </section>
  `;
}

/** Bytes that are no UTF-8: what can be read of them. */
export const decode = (base64) =>
  new TextDecoder().decode(Uint8Array.from(atob(base64), (char) => char.charCodeAt(0)));
