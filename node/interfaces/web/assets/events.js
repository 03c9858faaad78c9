// All recent events.

import { html, useMemo, useState } from "./ui.js";
import { state } from "./cluster.js";
import { eventKind, Events, Filter, narrow, Table } from "./parts.js";
import { clockTime } from "./words.js";

/** Rows of the table have one line, which is too short on a phone. It gets a list of this length. */
const LISTED_MAX = 200;

const COLUMNS = [
  { name: "Time", width: "5.5rem", cell: (event) => clockTime(event.time_ms), class: "dim" },
  { name: "Kind", width: "11rem", cell: (event) => event.kind, class: "dim" },
  {
    name: "Event",
    width: "minmax(0, 1fr)",
    cell: (event) =>
      html`<span class=${eventKind(event)} title=${event.message}>${event.message}</span>`,
  },
  { name: "By", width: "7rem", cell: (event) => event.user ?? "", class: "dim" },
];

export function EventLog() {
  const [filter, setFilter] = useState("");
  const events = useMemo(
    () =>
      state.events.filter((event) =>
        `${event.kind} ${event.message}`.toLowerCase().includes(filter),
      ),
    [state.changes.events, filter],
  );
  return html`
    <header class="page">
      <h1>Events</h1>
      <${Filter} value=${filter} onChange=${setFilter} label="Filter events" />
    </header>
    ${
      narrow.matches
        ? html`<${Events} events=${events.slice(0, LISTED_MAX)} empty="No events match." />
          ${events.length > LISTED_MAX && html`<p class="note dim">Use the filter to find older events.</p>`}`
        : html`<${Table} label="Events" columns=${COLUMNS} items=${events} empty="No events match."
          keyOf=${(event) => `${event.index}-${event.number}`} />`
    }
  `;
}
