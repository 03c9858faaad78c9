// Taking a restore point, and returning a stack to one: the dialogs, and the progress of a restore.

import { html, useState } from "./ui.js";
import { send } from "./client.js";
import { state } from "./cluster.js";
import { Dialog, Problem, usePermission } from "./actions.js";
import { Ago, State, useResponse } from "./parts.js";
import { Changes } from "./releases.js";
import { fullTime, hasRestoreEnded, pointReason } from "./words.js";

const STATES = {
  saving: { word: "saving the present", kind: "busy" },
  writing: { word: "writing", kind: "busy" },
  succeeded: { word: "succeeded", kind: "ok" },
  failed: { word: "failed", kind: "bad" },
  aborted: { word: "aborted", kind: "bad" },
};
const WAY_OUT = "No task starts until a restore succeeds, or you accept that data with Start.";

/** The restore in progress, or the outcome of a recent one. */
export function RestoreProgress({ name, stack, actions }) {
  const { restore } = stack;
  const [staleId] = useState(() => isStale(stack) && restore.id);

  // A screen reader announces only the changes within a region that already exists.
  return html`
    <div role="status" aria-label="Restore">
      ${restore && restore.id !== staleId && html`<${Status} ...${{ name, restore, actions }} />`}
    </div>
  `;
}

/** A stack keeps its last restore forever. It is no longer news once a later point exists. */
function isStale({ restore, newest_point: newest }) {
  if (!restore || !hasRestoreEnded(restore)) return false;
  return newest?.id > Math.max(restore.id, restore.undo_point ?? 0);
}

function Status({ name, restore, actions }) {
  const { point, scope, status, user, done, error } = restore;
  const hasEnded = hasRestoreEnded(restore);
  const canUndo = hasEnded && restore.undo_point !== undefined;
  const errorLabel = hasEnded ? "Reason" : "Retrying after an error";

  return html`
    <div class="restore ${STATES[status].kind}">
      <div>
        <p>
          <b>Restore of ${subject(name, scope)} to point ${point}</b>${user && ` by ${user}`}
        </p>
        <p><${State} state=${STATES[status]} /></p>
        ${done && html`<p class="dim">Restored: ${done.join(", ")}.</p>`}
        ${error && status !== "aborted" && html`<p class="problem">${errorLabel}: ${error}</p>`}
        ${status === "failed" && html`<p>No data was changed.</p>`}
        ${status === "aborted" && html`<p>The data may be only partly restored.</p>`}
        ${status === "aborted" && isPartlyRestored(name, restore) && html`<p>${WAY_OUT}</p>`}
      </div>
      ${!hasEnded && html`<button onClick=${actions.abort}>Abort</button>`}
      ${canUndo && html`<button onClick=${() => actions.undo(restore)}>Undo</button>`}
    </div>
  `;
}

/** After an abort, only the cluster's health tells whether somebody has accepted the data. */
function isPartlyRestored(name, restore) {
  const isBlocked = ({ kind, object }) => kind === "restore_blocked" && object === name;
  return restore?.status === "writing" || state.health?.conditions?.some(isBlocked);
}

/** What a restore brings back. Only the CLI and the API begin one of a part of a stack. */
function subject(name, scope) {
  if (scope?.volume) return `volume ${scope.volume}`;
  if (scope?.topic) return `topic ${scope.topic}`;
  if (scope?.key_prefix) return `the keys below ${scope.key_prefix}`;
  return name;
}

/** `point` is an id. An undo has the `scope` of its restore, so that it touches no other data. */
export function Restore({ name, path, stack, point, scope, isUndo, close }) {
  const request = (body) => send("POST", `${path}/restore`, { body: { point, scope, ...body } });
  const { value: plan, error } = useResponse(() => request({ dry_run: true }));

  const what = subject(name, scope);
  const title = isUndo ? `Undo the restore of ${what}` : `Restore ${what} to point ${point}`;
  const undoNote = isPartlyRestored(name, stack.restore)
    ? "No point of the present is taken, because its data is only partly restored."
    : "A point of the present is taken first, so this can be undone.";

  return html`
    <${Dialog} title=${title} verb="Restore" isDestructive close=${close}
      run=${plan && (() => request({}))}>
      <div aria-live="polite">
        ${!plan && !error && html`<p class="dim">Reading the point…</p>`}
        ${plan && html`<${Plan} ...${plan} /><p>${undoNote}</p>`}
      </div>
      <${Problem} error=${error} />
    </${Dialog}>
  `;
}

const Plan = ({ point, stops, effects, changes }) => html`
  <p>
    Returns to point ${point.id} of ${fullTime(point.time_ms)}${" "}
    (<span aria-live="off"><${Ago} ms=${point.time_ms} /></span> ago, ${pointReason(point.reason)}).
  </p>
  ${point.is_partial && html`<p class="problem">This point is partial: it lacks a lost volume.</p>`}
  <ul class="restore-effects">
    ${effects.map((effect) => html`<li>${effect}</li>`)}
    ${point.lacks?.map(
      (what) => html`<li>${what} is <b>not in this point</b>, and stays as it is</li>`,
    )}
  </ul>
  ${stops.length > 0 && html`<p>Down during the restore: ${stops.join(", ")}.</p>`}
  <${Changes} changes=${changes} />
`;

export function AbortRestore({ name, path, stack, services, close }) {
  const check = usePermission(services);
  const run = () => send("DELETE", `${path}/restore`);

  // The restore goes on while this dialog is open, so it may begin to write at any moment.
  const isSaving = stack.restore?.status === "saving";
  return html`
    <${Dialog} title=${`Abort the restore of ${name}`} verb="Abort" isDestructive close=${close}
      run=${check && !check.error && run}>
      ${isSaving && html`<p>If no data has been written yet, the stack starts again unchanged.</p>`}
      <p>${isSaving ? "Otherwise its" : "Its"} data may be only partly restored. ${WAY_OUT}</p>
      <${Problem} error=${check?.error} />
    </${Dialog}>
  `;
}

export function TakePoint({ name, path, services, close }) {
  const check = usePermission(services);
  const run = () => send("POST", `${path}/points`);

  return html`
    <${Dialog} title=${`Take a restore point of ${name}`} verb="Take a point" close=${close}
      run=${check && !check.error && run}>
      <p>
        Saves the release, secrets and data of the stack to the backup storage. Services that write
        to a local volume pause for a moment.
      </p>
      <${Problem} error=${check?.error} />
    </${Dialog}>
  `;
}
