// The web UI of a manager.
//
// Reading order: `cluster.js`, the state that the page keeps current; `overview.js`, `services.js`,
// `stacks.js`, `tasks.js`, `nodes.js`, `topics.js`, `alerts.js`, `events.js`, `what-if.js`: pages;
// `actions.js`, changes; `parts.js` and `words.js`, what they share; `client.js`, requests.
//
// After a change of the state everything is built again from it, and Preact updates what differs.

import { html, render, useEffect, useState } from "./ui.js";
import { Alert, Alerts } from "./alerts.js";
import { key, pageOf } from "./client.js";
import { askForKey, isOutdated, restart, start, state, subscribe } from "./cluster.js";
import { EventLog } from "./events.js";
import { Node, Nodes } from "./nodes.js";
import { Overview } from "./overview.js";
import { Service, Services } from "./services.js";
import { Stack, Stacks } from "./stacks.js";
import { Task, Tasks } from "./tasks.js";
import { Topic, Topics } from "./topics.js";
import { WhatIf } from "./what-if.js";

const PAGES = [
  { name: "Overview", path: "", list: Overview },
  { name: "Stacks", path: "stacks", list: Stacks, item: (name) => html`<${Stack} name=${name} key=${name} />` },
  {
    name: "Services",
    path: "services",
    list: Services,
    item: (name) => html`<${Service} name=${name} />`,
  },
  { name: "Tasks", path: "tasks", list: Tasks, item: (id) => html`<${Task} id=${id} />` },
  { name: "Nodes", path: "nodes", list: Nodes, item: (name) => html`<${Node} name=${name} />` },
  { name: "Topics", path: "topics", list: Topics, item: (name) => html`<${Topic} name=${name} />` },
  { name: "Alerts", path: "alerts", list: Alerts, item: (name) => html`<${Alert} name=${name} />` },
  { name: "Events", path: "events", list: EventLog },
  { name: "What if", path: "what-if", list: WhatIf, item: (name) => html`<${WhatIf} target=${name} />` },
];

/** Times such as "12 s ago" stay right also while nothing changes. */
const TICK_MS = 1_000;

/** The page and the object of the address, such as `#/services/web`. */
function readAddress() {
  const [path = "", item] = location.hash.replace(/^#\/?/, "").split("/");
  const page = PAGES.find((page) => page.path === path) ?? PAGES[0];
  return { page, item: item && decodeURIComponent(item) };
}

function App() {
  const [, draw] = useState(0);
  const redraw = () => draw((count) => count + 1);
  const [address, setAddress] = useState(readAddress);
  useEffect(() => {
    const move = () => {
      setAddress(readAddress());
      scrollTo(0, 0);
    };
    addEventListener("hashchange", move);
    addEventListener("keydown", onKey);
    addEventListener("resize", redraw);
    subscribe(redraw);
    setInterval(() => document.hidden || redraw(), TICK_MS);
    start();
  }, []);
  const { page, item } = address;
  useEffect(() => {
    const place = [item, page.name, state.cluster?.name].filter(Boolean).join(" · ");
    document.title = `${place} – Seaworthy`;
  }, [page, item, state.cluster?.name]);
  if (state.needsLogin) return html`<${Login} />`;
  return html`
    <a class="skip" href="#content" onClick=${skip}>Skip to content</a>
    <nav aria-label="Pages">
      <a class="logo" href="#/">Seaworthy</a>
      <ul>
        ${PAGES.map(
          (one) => html`<li>
            <a href=${`#/${one.path}`} aria-current=${one === page ? "page" : undefined}>${one.name}</a>
          </li>`,
        )}
      </ul>
      <${Connection} />
    </nav>
    <main id="content" tabindex="-1">
      ${
        state.isLoaded && state.cluster && state.managers
          ? item !== undefined && page.item
            ? page.item(item)
            : html`<${page.list} />`
          : html`<p class="empty" role="status">${state.problem ?? "Loading…"}</p>`
      }
    </main>
  `;
}

function skip(event) {
  event.preventDefault();
  document.getElementById("content").focus();
}

/** `/` goes to the filter, digits to the pages. */
function onKey(event) {
  const isTyping = event.target.closest("input, textarea, dialog");
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
  const page = PAGES[Number(event.key) - 1];
  const filter = document.querySelector(".filter");
  if (page) location.hash = `#/${page.path}`;
  else if (event.key === "/" && filter) {
    event.preventDefault();
    filter.focus();
  }
}

/** Whose view the page shows, and whether it is current. */
function Connection() {
  const { cluster, auth } = state;
  const others = cluster?.members.filter((member) => member.id !== cluster.id) ?? [];
  const links = others.map((member) => html` <a href=${pageOf(member)}>${member.name}</a>`);
  let view = cluster && html`<span>live from <b>${cluster.name}</b></span>`;
  if (isOutdated()) {
    view = html`<span class="lost"><b>${cluster?.name}</b>: ${state.problem}${links.length > 0 && html`. Try ${links}`}</span>`;
  }
  const hint =
    "Anyone who can reach this page can change the cluster. See: seaworthy cluster auth";
  return html`
    <div class="connection" role="status">
      ${view}
      ${key.get() && html`<button class="quiet" onClick=${logOut}>Log out</button>`}
      ${!key.get() && auth?.mode === "warn" && html`<button class="quiet" onClick=${askForKey}>Log in</button>`}
      ${!key.get() && auth?.mode === "off" && html`<span class="open" title=${hint}>auth is off</span>`}
    </div>
  `;
}

function logOut() {
  key.forget();
  location.reload();
}

function Login() {
  const [text, setText] = useState("");
  const submit = (event) => {
    event.preventDefault();
    key.set(text.trim());
    setText("");
    restart();
  };
  const isPlain =
    location.protocol === "http:" && !/^(localhost|127\.|\[::1\])/.test(location.hostname);
  return html`
    <main class="login">
      <form onSubmit=${submit}>
        <h1>Seaworthy</h1>
        <label>API key
          <input type="password" autocomplete="off" autofocus required value=${text}
            onInput=${(event) => setText(event.target.value)} />
        </label>
        ${key.get() && state.loginProblem && html`<p class="problem" role="alert">${state.loginProblem.message}</p>`}
        ${
          isPlain &&
          html`<p class="problem">
          This connection is not encrypted: others on the network can read your API key. Managers accept
          ${" "}<a href=${`https://${location.host}/`}>https</a> on the same port.
        </p>`
        }
        <button type="submit" class="primary">Log in</button>
        <p class="dim">
          An administrator can create a key with <code>seaworthy api-key create NAME --grant read</code>. The
          browser keeps it until you close this tab.
        </p>
      </form>
    </main>
  `;
}

render(html`<${App} />`, document.getElementById("app"));
