// Changes. Each one first shows its effect, and happens only after a second click.

import { html, useEffect, useRef, useState } from "./ui.js";
import { send } from "./client.js";
import { duration, hasEnded, isJobDone, plural } from "./words.js";

const PLAN_DELAY_MS = 250;

export function ServiceActions({ service }) {
  const [dialog, setDialog] = useState(null);
  const close = () => setDialog(null);
  const path = `/v1/services/${encodeURIComponent(service.name)}`;
  const { phase } = service.rollout;
  const button = (name, Content) =>
    html`<button onClick=${() => setDialog(html`<${Content} ...${{ service, path, close }} />`)}>${name}</button>`;
  if (service.removing) return null;
  if (service.spec.one_off) return html`<div class="actions"><${Lifecycle} name=${service.name} services=${[service]} /></div>`;
  return html`
    <div class="actions">
      ${service.mode === "replicated" && !service.spec.builtin && button("Scale", Scale)}
      ${button("Update", Update)}
      ${phase === "running" && button("Pause", Pause)}
      ${phase === "paused" && button("Continue", Continue)}
      ${service.previous_version !== undefined && button("Roll back", RollBack)}
      <${Lifecycle} name=${service.name} services=${[service]} />
      ${dialog}
    </div>
  `;
}

const isStopped = (service) => service.mode === "replicated" && service.spec.replicas === 0;
const replicasToStart = (service) => service.replicas_before_stop ?? 1;

/** What can be done to one service. */
const LIFECYCLE = [
  {
    verb: "Start",
    appliesTo: (service) => isStopped(service) && !service.spec.builtin,
    effect: "Restores the replica count from before the service was stopped.",
    tasks: replicasToStart,
    run: (path, service) => send("POST", `${path}/scale`, { body: { replicas: replicasToStart(service) } }),
  },
  {
    verb: "Restart",
    appliesTo: (service) => ["replicated", "global"].includes(service.mode) && !isStopped(service),
    effect: "Replaces the tasks according to the update policy. A service with a volume is down during the restart.",
    run: (path) => send("POST", `${path}/restart`),
  },
  {
    verb: "Stop",
    isDestructive: true,
    appliesTo: (service) => service.mode === "replicated" && !isStopped(service),
    effect: "Scales to 0 replicas. Settings and volumes are kept, and Start restores the replica count.",
    run: (path) => send("POST", `${path}/scale`, { body: { replicas: 0 } }),
  },
  {
    verb: "Remove",
    isDestructive: true,
    appliesTo: () => true,
    effect: "Stops the tasks and permanently deletes the settings and version history. Volumes and secrets are kept.",
    run: (path, { id, version }) => send("DELETE", path, { headers: { "if-match": `"${id}-${version}"` } }),
  },
];

const canRun = (service) => !service.spec.builtin && !service.spec.one_off && !isJobDone(service);
const control = (action) => (path) => send("POST", `${path}/control`, { body: { action } });

/** The same for a stack, each with one request. None of them runs a job again. */
const STACK_LIFECYCLE = [
  {
    verb: "Start",
    appliesTo: (service) => service.spec.stopped && canRun(service) && service.completed_tasks === 0,
    effect: "Starts the services that were stopped with the stack.",
    tasks: (service) => service.spec.replicas,
    run: control("start"),
  },
  {
    verb: "Restart",
    appliesTo: (service) => !service.spec.stopped && !service.spec.schedule && canRun(service),
    effect: "Replaces the tasks according to their update policies. A service with a volume is down during the restart.",
    run: control("restart"),
  },
  {
    verb: "Stop",
    isDestructive: true,
    appliesTo: (service) => !service.spec.stopped && canRun(service),
    effect: "Stops all tasks. Settings, releases and volumes are kept.",
    run: control("stop"),
  },
  {
    verb: "Remove",
    isDestructive: true,
    appliesTo: () => true,
    effect: "Stops the tasks and permanently deletes the settings and releases. Volumes and secrets are kept.",
    run: (path) => send("DELETE", path),
  },
];

/** The buttons for one service, or for all `services` of a `stack`. */
export function Lifecycle({ name, services, stack }) {
  const [dialog, setDialog] = useState(null);
  const buttons = (stack ? STACK_LIFECYCLE : LIFECYCLE).map((action) => {
    const isPossible = (service) => !service.removing && (!service.spec.one_off || action.verb === "Remove");
    const targets = services.filter((service) => isPossible(service) && action.appliesTo(service));
    const others = services.filter((service) => !targets.includes(service) && service.running_tasks > 0);
    const open = () => setDialog(html`<${Confirm} ...${{ name, stack, action, targets, others }} close=${() => setDialog(null)} />`);
    return targets.length > 0 && html`<button key=${action.verb} onClick=${open}>${action.verb}</button>`;
  });
  return html`${buttons}${dialog}`;
}

/**
 * Checks whether the user may operate `services`, so that a dialog can say so before its button is
 * enabled. Null until that is known; then it has an `error` if the permission is missing.
 */
export function usePermission(services) {
  const [check, setCheck] = useState(null);
  useEffect(() => {
    // All actions need the permission of a removal.
    const changes = services.map((service) => ({ type: "remove_service", name: service.name }));
    send("POST", "/v1/check", { body: { changes } }).then(
      () => setCheck({}),
      (error) => setCheck(error.status === 403 ? { error } : {}),
    );
  }, []);
  return check;
}

function Confirm({ name, stack, action, targets, others, close }) {
  const check = usePermission(targets);
  const path = stack ? `/v1/stacks/${encodeURIComponent(stack)}` : `/v1/services/${encodeURIComponent(targets[0].name)}`;
  const run = () => action.run(path, targets[0]);
  return html`
    <${Dialog} title=${`${action.verb} ${name}`} verb=${action.verb} isDestructive=${action.isDestructive} close=${close}
      run=${check && !check.error && run}>
      <p>${action.effect}</p>
      <ul class="changes">
        ${targets.map((service) => html`<li><b>${service.name}</b> ${plural(action.tasks?.(service) ?? service.desired_tasks, "task")}</li>`)}
      </ul>
      ${others.length > 0 && html`<p>Not affected: ${others.map((service) => service.name).join(", ")}.</p>`}
      <${Problem} error=${check?.error} />
    </${Dialog}>
  `;
}

export function NodeActions({ node, tasks }) {
  const [isOpen, setOpen] = useState(false);
  const isDrained = node.worker.availability === "drain";
  const close = () => setOpen(false);
  return html`
    <div class="actions">
      <button onClick=${() => setOpen(true)}>${isDrained ? "Activate" : "Drain"}</button>
      ${isOpen && (isDrained ? html`<${Activate} ...${{ node, close }} />` : html`<${Drain} ...${{ node, tasks, close }} />`)}
    </div>
  `;
}

/**
 * A modal dialog with a form. `run` makes the change; without it, there is nothing to change yet.
 * The browser keeps the focus inside, and closes it with Escape.
 */
export function Dialog({ title, verb, run, close, isDestructive, children }) {
  const dialog = useRef(null);
  const [problem, setProblem] = useState(null);
  const [isBusy, setBusy] = useState(false);
  useEffect(() => {
    const opener = document.activeElement;
    dialog.current.showModal();
    return () => opener?.focus();
  }, []);
  const submit = async (event) => {
    event.preventDefault();
    if (!run || isBusy) return;
    setBusy(true);
    try {
      await run();
      close();
    } catch (error) {
      setProblem(error);
      setBusy(false);
    }
  };
  return html`
    <dialog ref=${dialog} onClose=${close} aria-labelledby="dialog-title">
      <form onSubmit=${submit}>
        <h2 id="dialog-title">${title}</h2>
        ${children}
        <${Problem} error=${problem} />
        <div class="buttons">
          <button type="button" onClick=${close}>Cancel</button>
          <button type="submit" class=${isDestructive ? "primary destructive" : "primary"} disabled=${!run || isBusy}>${verb}</button>
        </div>
      </form>
    </dialog>
  `;
}

export const Problem = ({ error }) =>
  error &&
  html`<p class="problem" role="alert">
    ${error.message}${error.hint && html`<br /><span class="dim">${error.hint}</span>`}
    ${error.isOutcomeUnknown && html`<br />The change may still take effect. Check the service before you retry.`}
  </p>`;

/** The effect of `spec`, from the scheduler of the manager. Null while it is not known. */
function usePlan(spec) {
  const [answer, setAnswer] = useState({});
  const text = spec && JSON.stringify(spec);
  useEffect(() => {
    if (!text) return;
    let isOver = false;
    const ask = async () => {
      const asked = send("POST", "/v1/plan", { body: JSON.parse(text) });
      const answer = await asked.then(
        (plan) => ({ plan }),
        (error) => ({ error }),
      );
      if (!isOver) setAnswer({ text, ...answer });
    };
    const timer = setTimeout(ask, PLAN_DELAY_MS);
    return () => ((isOver = true), clearTimeout(timer));
  }, [text]);
  return answer.text === text && text ? answer : {};
}

function Plan({ plan, error }) {
  if (error) return html`<${Problem} error=${error} />`;
  if (!plan) return html`<p class="plan dim">Computing the plan…</p>`;
  if (plan.action === "none") return html`<p class="plan">This changes nothing.</p>`;
  const changed = plan.nodes.filter((node) => node.starts || node.stops);
  const pending = plan.pending ?? [];
  return html`
    <div class="plan" aria-live="polite">
      <p>
        <b>Starts ${plural(plan.starts, "task")}, stops ${plan.stops}</b>${plan.rollout && ", in a rolling update"}.
        ${plan.duration_ms_min > 0 && ` Takes at least ${duration(plan.duration_ms_min)}.`}
        ${plan.others > 0 && ` Also changes ${plural(plan.others, "task")} of other services.`}
      </p>
      ${
        changed.length > 0 &&
        html`<ul class="changes">
        ${changed
          .slice(0, 12)
          .map(
            (node) =>
              html`<li><b>${node.node}</b> ${node.before} → ${node.after} ${node.after === 1 ? "task" : "tasks"}</li>`,
          )}
        ${changed.length > 12 && html`<li>and ${changed.length - 12} more nodes</li>`}
      </ul>`
      }
      ${
        plan.pending_count > 0 &&
        html`<p class="problem">
        ${plural(plan.pending_count, "task")} would stay pending: ${pending[0]?.reason}
      </p>`
      }
      ${!plan.complete && html`<p class="dim">The rollout is too long to preview in full.</p>`}
    </div>
  `;
}

function Scale({ service, path, close }) {
  const [replicas, setReplicas] = useState(service.spec.replicas || replicasToStart(service));
  const isValid = Number.isInteger(replicas) && replicas >= 0;
  const isNew = isValid && replicas !== service.spec.replicas;
  const answer = usePlan(isNew ? { ...service.spec, replicas } : null);
  const run = () => send("POST", `${path}/scale`, { body: { replicas } });
  return html`
    <${Dialog} title=${`Scale ${service.name}`} verb=${isNew ? `Scale to ${replicas}` : "Scale"} close=${close}
      run=${answer.plan && run}>
      <label>Replicas
        <input type="number" min="0" step="1" value=${replicas} autofocus
          onInput=${(event) => setReplicas(event.target.valueAsNumber)} />
      </label>
      ${isNew && html`<${Plan} ...${answer} />`}
    </${Dialog}>
  `;
}

/** Changes the image, or the whole specification. */
function Update({ service, path, close }) {
  // The version that the dialog began with: somebody else's change is never overwritten.
  const [base] = useState(service);
  const [text, setText] = useState(JSON.stringify(base.spec, null, 2));
  const spec = parse(text);
  const setImage = (event) => {
    // The digest of the old tag would override a new tag.
    const [tag, digest] = event.target.value.split("@");
    const [oldTag, oldDigest] = base.spec.image.split("@");
    const image = tag !== oldTag && digest === oldDigest ? tag : event.target.value;
    setText(JSON.stringify({ ...spec, image }, null, 2));
  };
  const isNew = spec && JSON.stringify(spec) !== JSON.stringify(base.spec);
  const answer = usePlan(isNew ? spec : null);
  const headers = { "if-match": `"${base.id}-${base.version}"` };
  const run = () => send("PUT", path, { body: spec, headers });
  return html`
    <${Dialog} title=${`Update ${service.name}`} verb="Update" close=${close}
      run=${answer.plan && answer.plan.action !== "none" && run}>
      ${
        base.spec.image !== undefined &&
        html`<label>Image
        <input value=${spec?.image ?? ""} disabled=${!spec} spellcheck="false" autofocus onInput=${setImage} />
      </label>`
      }
      <label>Specification
        <textarea rows="14" spellcheck="false" value=${text} onInput=${(event) => setText(event.target.value)}>
        </textarea>
      </label>
      ${!spec && html`<p class="problem">This is not valid JSON.</p>`}
      ${isNew && html`<${Plan} ...${answer} />`}
    </${Dialog}>
  `;
}

function parse(text) {
  try {
    const value = JSON.parse(text);
    return value && typeof value === "object" ? value : null;
  } catch {
    return null;
  }
}

function RollBack({ service, path, close }) {
  const run = () => send("POST", `${path}/rollback`);
  return html`
    <${Dialog} title=${`Roll back ${service.name}`} verb="Roll back" run=${run} close=${close}>
      <p>
        Restores the specification of version ${service.previous_version}, and replaces the
        ${" "}${plural(service.desired_tasks, "task")} in a rolling update.
      </p>
    </${Dialog}>
  `;
}

const Pause = ({ service, path, close }) => html`
  <${Dialog} title=${`Pause the rollout of ${service.name}`} verb="Pause" close=${close}
    run=${() => send("POST", `${path}/pause`)}>
    <p>
      ${service.updated_tasks} of ${service.desired_tasks} tasks are up to date. The others keep
      running the previous version until you continue or roll back.
    </p>
  </${Dialog}>
`;

const Continue = ({ service, path, close }) => html`
  <${Dialog} title=${`Continue the rollout of ${service.name}`} verb="Continue" close=${close}
    run=${() => send("POST", `${path}/continue`)}>
    <p>Replaces the remaining ${plural(service.desired_tasks - service.updated_tasks, "task")} in a rolling update.</p>
  </${Dialog}>
`;

function Drain({ node, tasks, close }) {
  const counts = new Map();
  for (const task of tasks.filter((task) => task.desired === "run" && !hasEnded(task))) {
    counts.set(task.service, (counts.get(task.service) ?? 0) + 1);
  }
  const path = `/v1/nodes/${encodeURIComponent(node.name)}/drain`;
  return html`
    <${Dialog} title=${`Drain ${node.name}`} verb="Drain" run=${() => send("POST", path)} close=${close}>
      <p>
        ${counts.size ? "These tasks are replaced on other workers" : "No tasks run here"}, and ${node.name} receives
        no new tasks until you activate it.
      </p>
      <ul class="changes">
        ${[...counts].map(([service, count]) => html`<li><b>${service}</b> ${plural(count, "task")}</li>`)}
      </ul>
    </${Dialog}>
  `;
}

const Activate = ({ node, close }) => html`
  <${Dialog} title=${`Activate ${node.name}`} verb="Activate" close=${close}
    run=${() => send("POST", `/v1/nodes/${encodeURIComponent(node.name)}/activate`)}>
    <p>${node.name} can receive tasks again. Tasks running on other workers are not moved back.</p>
  </${Dialog}>
`;
