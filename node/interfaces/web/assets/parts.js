// Elements that all pages use.

import { html, useEffect, useLayoutEffect, useMemo, useRef, useState } from "./ui.js";
import { clockTime, duration, fullTime } from "./words.js";

const SHAPES = {
  ok: html`<circle cx="6" cy="6" r="4.5" fill="currentColor" />`,
  busy: html`<circle cx="6" cy="6" r="4.5" fill="none" stroke="currentColor" stroke-width="1.5" />
    <path d="M6 1.5a4.5 4.5 0 0 1 0 9z" fill="currentColor" />`,
  wait: html`<circle cx="6" cy="6" r="4.5" fill="none" stroke="currentColor" stroke-width="1.5" />`,
  bad: html`<path d="M2 2l8 8M10 2l-8 8" stroke="currentColor" stroke-width="2.4" />`,
  off: html`<path d="M2 6h8" stroke="currentColor" stroke-width="2" />`,
};

/** A mark whose shape tells the state, so that its colour need not. */
export const Mark = ({ kind }) =>
  html`<svg class="mark ${kind}" viewBox="0 0 12 12" aria-hidden="true">${SHAPES[kind]}</svg>`;

export const State = ({ state }) =>
  html`<span class="state ${state.kind}"><${Mark} kind=${state.kind} />${state.word}</span>`;

/** The time since `ms`. Pages are drawn again often enough to keep it right. */
export const Ago = ({ ms }) =>
  html`<time dateTime=${new Date(ms).toISOString()} title=${fullTime(ms)}>${duration(Date.now() - ms)}</time>`;

/** `have` of `want`, as numbers and as a bar. */
export const Share = ({ have, want }) => html`
  <span class="share ${have < want ? "less" : ""}">
    <span class="number">${have}<span class="dim">/${want}</span></span>
    <span class="bar" aria-hidden="true">
      <span style=${{ width: `${want ? Math.min(100, (100 * have) / want) : 0}%` }}></span>
    </span>
  </span>
`;

export const Facts = ({ facts }) => html`
  <dl class="facts">
    ${facts.filter(Boolean).map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}
  </dl>
`;

/** One slow response must not freeze live logs for a minute. */
const BACKOFF_MS_MAX = 5_000;

/**
 * Calls `read` again and again while the element is shown, less often if it takes long. Returns its
 * last `value` or `error`.
 */
export function usePoll(read, inputs, pauseMs = 2_000) {
  const [result, setResult] = useState({});
  useEffect(() => {
    let [isOver, timer] = [false, 0];
    const poll = async () => {
      const began = performance.now();
      const next = !document.hidden && (await read().then((value) => ({ value }), (error) => ({ error })));
      if (isOver) return;
      if (next) setResult(next);
      timer = setTimeout(poll, pauseMs + Math.min(BACKOFF_MS_MAX, 4 * (performance.now() - began)));
    };
    setResult({});
    poll();
    return () => ((isOver = true), clearTimeout(timer));
  }, inputs);
  return result;
}

/** The `value` or `error` of one request. */
export function useResponse(request) {
  const [response, setResponse] = useState({});
  useEffect(() => {
    request().then(
      (value) => setResponse({ value }),
      (error) => setResponse({ error }),
    );
  }, []);
  return response;
}

const ROW_PX = 34;
/** Rows are drawn in blocks of this size, one more above and below the window. */
const BLOCK_ROWS = 10;
/** Matches on phones. */
export const narrow = matchMedia("(max-width: 720px)");

/** The rows of a long table that the window shows. */
function useVisibleRows(count) {
  const body = useRef(null);
  const [range, setRange] = useState([0, 40]);
  const measure = () => {
    if (!body.current) return;
    const above = -body.current.getBoundingClientRect().top;
    const block = (px) => Math.floor(px / ROW_PX / BLOCK_ROWS) * BLOCK_ROWS;
    const first = Math.max(0, block(above) - BLOCK_ROWS);
    const last = Math.min(count, block(above + innerHeight) + 2 * BLOCK_ROWS);
    setRange((old) => (old[0] === first && old[1] === last ? old : [first, last]));
  };
  useLayoutEffect(measure);
  useEffect(() => {
    addEventListener("scroll", measure, { passive: true });
    addEventListener("resize", measure);
    return () => {
      removeEventListener("scroll", measure);
      removeEventListener("resize", measure);
    };
  }, [count]);
  return [body, range];
}

/**
 * A table of any length. `columns` have a `name`, a `width` (of a CSS grid), and `cell`, which
 * returns the content for an item; `wide` columns are left out on phones. `href` makes the first
 * cell a link that covers the row. `onPoint` learns which item is under the pointer or has the focus.
 */
export function Table(props) {
  const { label, columns, items, keyOf, href, onPoint, empty } = props;
  const [body, [first, last]] = useVisibleRows(items.length);
  // While the window is only scrolled, the properties are the same object, and so are the rows.
  const drawn = useMemo(() => new Map(), [props]);
  const shown = columns.filter((column) => !(column.wide && narrow.matches));
  const grid = { gridTemplateColumns: shown.map((column) => column.width).join(" ") };
  if (items.length === 0) return html`<p class="empty">${empty}</p>`;
  const drawRow = (item, at) => html`
    <div role="row" class="row" key=${keyOf(item)} data-row=${at} aria-rowindex=${at + 2}
      style=${{ ...grid, top: `${at * ROW_PX}px` }}
      onPointerEnter=${onPoint && (() => onPoint(item))} onFocusIn=${onPoint && (() => onPoint(item))}>
      ${shown.map((column, place) => {
        const content = column.cell(item);
        const linked = place === 0 && href ? html`<a href=${href(item)}>${content}</a>` : content;
        return html`<div role="cell" class=${column.class}>${linked}</div>`;
      })}
    </div>
  `;
  const row = (item, at) => {
    if (!drawn.has(at)) drawn.set(at, drawRow(item, at));
    return drawn.get(at);
  };
  return html`
    <div role="table" class="table" aria-label=${label} aria-rowcount=${items.length + 1}>
      <div role="rowgroup">
        <div role="row" class="row head" aria-rowindex="1" style=${grid}>
          ${shown.map(({ name, class: kind }) => html`<div role="columnheader" class=${kind}>${name}</div>`)}
        </div>
      </div>
      <div role="rowgroup" class="rows" ref=${body} onKeyDown=${moveFocus}
        onPointerLeave=${onPoint && (() => onPoint(null))} onFocusOut=${onPoint && (() => onPoint(null))}
        style=${{ height: `${items.length * ROW_PX}px` }}>
        ${items.slice(first, last).map((item, place) => row(item, first + place))}
      </div>
    </div>
  `;
}

/** Arrow keys move between the links of rows. */
function moveFocus(event) {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  const row = event.target.closest("[data-row]");
  if (!step || !row) return;
  event.preventDefault();
  const next = row.parentElement.querySelector(`[data-row="${Number(row.dataset.row) + step}"] a`);
  next?.focus();
  next?.scrollIntoView({ block: "nearest" });
}

export const Filter = ({ value, onChange, label }) => html`
  <input class="filter" type="search" placeholder=${narrow.matches ? label : `${label} (press /)`} aria-label=${label} value=${value}
    spellcheck="false" onInput=${(event) => onChange(event.target.value.toLowerCase())} />
`;

export const Events = ({ events, empty }) =>
  events.length === 0
    ? html`<p class="empty">${empty ?? "No events yet."}</p>`
    : html`<ol class="events">
        ${events.map(
          (event) => html`
            <li key=${`${event.index}-${event.number}`} class=${eventKind(event)}>
              <time title=${fullTime(event.time_ms)}>${clockTime(event.time_ms)}</time>
              <span>${event.message}${event.user && html` <span class="dim">by ${event.user}</span>`}</span>
            </li>
          `,
        )}
      </ol>`;

const BAD_EVENTS = [
  "task.failed",
  "task.lost",
  "task.rejected",
  "node.down",
  "node.unreachable",
  "node.unfit",
  "certificate.failed",
  "backup.failed",
  "service.rolled_back",
];
export const eventKind = ({ kind }) => (BAD_EVENTS.includes(kind) ? "bad" : "");
