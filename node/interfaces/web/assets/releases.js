// The releases of a stack: how each has ended, what it has changed, and the way back to it.

import { html, useState } from "./ui.js";
import { get, send } from "./client.js";
import { Dialog, Problem } from "./actions.js";
import { Ago, State, useResponse } from "./parts.js";

const STATES = {
  deploying: { word: "deploying", kind: "busy" },
  rolling_back: { word: "rolling back", kind: "bad" },
  succeeded: { word: "succeeded", kind: "ok" },
  failed: { word: "failed", kind: "bad" },
};
const ORIGINS = { apply: "apply", manual: "manual changes", adopted: "existing services" };
const SHORT_COMMIT_LEN = 8;

export function Release({ path, release, stack, rollBack }) {
  const [isOpen, setOpen] = useState(false);
  const { number, status, failure } = release;
  const isCurrent = stack.current_release === number;
  const commit = release.commit?.slice(0, SHORT_COMMIT_LEN);
  const facts = [origin(release), release.user && `by ${release.user}`, commit];

  // After a failure, a rollback to the current release also returns what was held back.
  const isNewest = stack.releases.at(-1) === release;
  const canReturn = status === "succeeded" && !isNewest;
  const waiting = isNewest ? (stack.waiting_for ?? []) : [];

  return html`
    <li>
      <div class="summary">
        <b>Release ${number}</b>
        <${State} state=${isCurrent ? { word: "current", kind: "ok" } : STATES[status]} />
        <span class="dim">${facts.filter(Boolean).join(" · ")} · <${Ago} ms=${release.created_ms} /> ago</span>
        <span class="actions">
          <button aria-expanded=${isOpen} onClick=${() => setOpen(!isOpen)}>Changes</button>
          ${canReturn && html`<button aria-label=${`Roll back to release ${number}`} onClick=${rollBack}>Roll back</button>`}
        </span>
      </div>
      ${isNewest && stack.awaits_point && html`<p class="dim">Waiting for a restore point.</p>`}
      ${waiting.length > 0 && html`<p class="dim">Waiting for ${waiting.join(", ")}.</p>`}
      ${failure && html`<${Failure} ...${failure} hasEnded=${status === "failed"} />`}
      ${isOpen && html`<${StoredChanges} path=${`${path}/releases/${number}`} />`}
    </li>
  `;
}

function origin(release) {
  if (release.restores) return `rollback to ${release.restores}`;
  if (release.origin === "restore") return `restore of point ${release.point}`;
  return ORIGINS[release.origin];
}

function Failure({ reason, rolled_back_to: to, held_back: heldBack = {}, jobs, hasEnded }) {
  const outcome = to ? `${hasEnded ? "Rolled" : "Rolling"} back to release ${to}.` : "Not rolled back.";
  return html`
    <p class="problem">${reason}</p>
    <p>${outcome} ${jobs && `These jobs have run, and were not undone: ${jobs.join(", ")}.`}</p>
    ${Object.entries(heldBack).map(([service, why]) => html`<p><b>${service}</b> was held back: ${why}.</p>`)}
  `;
}

function StoredChanges({ path }) {
  const { value, error } = useResponse(() => get(path));
  return html`<${Problem} error=${error} />${value && html`<${Changes} changes=${value.changes} />`}`;
}

/** Variables often hold passwords, and others may see the screen. */
const withoutValue = (line) => line.replace(/^([-+] env\..*?) = .*/s, "$1 = ••••••");

export function Changes({ changes }) {
  const [showsValues, setShowsValues] = useState(false);
  const shown = changes.filter((change) => change.action !== "unchanged");
  if (shown.length === 0) return html`<p class="dim">No service changes.</p>`;

  const hasValues = shown.some(({ diff }) => diff?.some((line) => line !== withoutValue(line)));
  return html`
    ${shown.map(
      ({ name, action, effects, diff }) => html`<div class="release-change">
        <p><b>${name}</b> ${action}${effects && html`<span class="dim">: ${effects.join("; ")}</span>`}</p>
        ${diff && html`<pre class="spec">${(showsValues ? diff : diff.map(withoutValue)).join("\n")}</pre>`}
      </div>`,
    )}
    ${
      hasValues &&
      html`<button type="button" class="quiet" onClick=${() => setShowsValues(!showsValues)}>
        ${showsValues ? "Hide environment values" : "Show environment values"}
      </button>`
    }
  `;
}

export function Rollback({ name, path, to, close }) {
  const request = (body) => send("POST", `${path}/rollback`, { body: { to, ...body } });
  const { value: plan, error } = useResponse(() => request({ dry_run: true }));
  return html`
    <${Dialog} title=${`Roll ${name} back to release ${to}`} verb="Roll back" isDestructive
      close=${close} run=${plan && (() => request({}))}>
      <p>Restores services, images and configuration. It restores no data, and runs no job again.</p>
      ${plan && html`<${Changes} changes=${plan.changes} />`}
      <${Problem} error=${error} />
    </${Dialog}>
  `;
}
