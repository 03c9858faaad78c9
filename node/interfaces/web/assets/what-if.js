// What if: the single points of failure, and what the loss of one machine or zone would do.

import { html, useState } from "./ui.js";
import { get, send } from "./client.js";
import { Mark, usePoll } from "./parts.js";

/** Each answer runs the scheduler, so it is asked for less often than others. */
const PAUSE_MS = 10_000;
const FAULTS = { down: "is down", drain: "is drained", lose_disk: "loses its disk" };

/** A sentence of the manager, whose commands are in backticks. */
const sentence = (text) => text.split("`").map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));
const notes = (answer) => answer.notes.map((note) => html`<p class="note dim">${sentence(note)}</p>`);
const waiting = (error) => html`<p class="empty" role="status">${error?.message ?? "Loading…"}</p>`;

const fatal = (stack) => html`<p>Stack ${stack.name} cannot fail over from ${stack.fatal_machines.join(", ")}.</p>`;

const row = (kind, name, content) => html`
  <li><b class="state ${kind}"><${Mark} kind=${kind} />${name}</b><div>${content}</div></li>
`;

export function WhatIf({ target }) {
  const { value, error } = usePoll(() => get("/v1/cluster/risks"), [], PAUSE_MS);
  if (!value) return html`<h1>What if</h1>${waiting(error)}`;
  const causes = new Set(value.risks.flatMap((risk) => risk.causes));
  const link = (name) => html`
    <a class="state" href=${`#/what-if/${encodeURIComponent(name)}`} aria-current=${name === target}>
      <${Mark} kind=${causes.has(name) ? "bad" : "ok"} />${name}
    </a>
  `;
  const advice = (risk) => html`
    <p>${sentence(risk.effect)}</p>
    <p class="dim">${sentence(risk.advice)}</p>
    ${risk.commands.length > 0 && html`<pre class="spec">${risk.commands.join("\n")}</pre>`}
  `;
  return html`
    <header class="page"><h1>What if</h1></header>
    <p class="dim">Select a zone or a machine to see what would happen if it failed. This does not change the cluster.</p>
    <div class="targets">${[...value.zones, ...value.machines].map(link)}</div>
    ${target && html`<${Effects} target=${target} />`}
    <section>
      <h2>Single points of failure</h2>
      ${value.risks.length === 0 && html`<p class="empty">None.</p>`}
      ${value.stacks?.filter((stack) => stack.fatal_machines.length > 0).map(fatal)}
      <ul class="effects">${value.risks.map((risk) => row("bad", risk.name, advice(risk)))}</ul>
      ${notes(value)}
    </section>
  `;
}

/** `target` is the name of a node, or a label such as `zone=a`. */
export function Effects({ target }) {
  const [fault, setFault] = useState("down");
  const ask = () => send("POST", "/v1/cluster/what-if", { body: { [fault]: [target] } });
  const { value, error } = usePoll(ask, [target, fault], PAUSE_MS);
  const button = ([key, words]) =>
    html` <button aria-pressed=${key === fault} onClick=${() => setFault(key)}>${words}</button>`;
  return html`
    <section>
      <h2>What if ${target}<span class="choice">${Object.entries(FAULTS).map(button)}</span></h2>
      ${value ? effects(value) : waiting(error)}
    </section>
  `;
}

function effects(answer) {
  const line = (name, { summary }, isReduced, more) =>
    row(answer.outages.includes(name) ? "bad" : isReduced ? "wait" : "ok", name, [sentence(summary), more]);
  const move = ({ service, slot, from, to, reason }) =>
    html`<p class="dim">${service}.${slot} on ${from}${to ? ` moves to ${to}` : ` cannot be rescheduled: ${reason}`}</p>`;
  const moves = ({ name }) => answer.tasks.filter((task) => task.service === name).map(move);
  return html`
    <ul class="effects">
      ${line("managers", answer.managers)}
      ${answer.floating_ips?.map((ip) => line(`floating-ip/${ip.address}`, ip, true))}
      ${answer.services.map((service) => line(`service/${service.name}`, service, service.after < service.before, moves(service)))}
      ${answer.topics.map((topic) => line(`topic/${topic.name}`, topic, !answer.managers.has_majority))}
      ${answer.volumes.map((volume) => line(`volume/${volume.name}`, volume, true))}
    </ul>
    ${notes(answer)}
  `;
}
