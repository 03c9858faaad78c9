// Words and numbers for people: states, times, sizes, counts.

/**
 * The state of a task as a word, and the kind of its mark: `ok`, `busy` (on its way), `wait`,
 * `bad` or `off` (ended as intended).
 */
export function taskState(task) {
  if (task.lost_ms && !hasEnded(task)) return { word: "lost", kind: "bad" };
  if (task.desired !== "run" && !hasEnded(task)) return { word: "stopping", kind: "busy" };
  if (task.restarting) return { word: "restarting", kind: "bad" };
  const kinds = {
    pending: "wait",
    assigned: "busy",
    preparing: "busy",
    starting: "busy",
    running: "ok",
    stopping: "busy",
    complete: "off",
    stopped: "off",
    failed: "bad",
    rejected: "bad",
  };
  return { word: task.state, kind: kinds[task.state] ?? "wait" };
}

export const hasEnded = ({ state }) =>
  ["complete", "failed", "rejected", "stopped"].includes(state);

/** As `seaworthy service ls` says it, except that a service without replicas is `stopped`, too. */
export function serviceState(service, health) {
  const phases = { running: "rolling out", paused: "paused", rolling_back: "rolling back" };
  const phase = phases[service.rollout.phase];
  if (service.removing) return { word: "removing", kind: "busy" };
  if (service.spec.builtin) return { word: "built in", kind: "ok" };
  if (service.spec.one_off) return { word: "one-off run", kind: service.desired_tasks > 0 ? "busy" : "off" };
  if (service.converged && (service.spec.stopped || (service.mode === "replicated" && service.spec.replicas === 0)))
    return { word: "stopped", kind: "off" };
  const crashes = ({ kind, object }) => kind === "task_crash_loop" && object === service.name;
  if (!phase && health?.conditions?.some(crashes)) return { word: "crash loop", kind: "bad" };
  if (missesTasks(service) && !phase) return { word: "missing tasks", kind: "bad" };
  if (service.rebalancing) return { word: "rebalancing", kind: "busy" };
  if (service.converged && service.spec.schedule) return { word: "scheduled", kind: "ok" };
  if (service.converged && isJobDone(service)) return { word: "finished", kind: "off" };
  if (service.converged) return { word: "converged", kind: "ok" };
  if (!phase) return { word: "converging", kind: "busy" };
  const progress = `${service.updated_tasks}/${service.desired_tasks}`;
  return { word: `${phase} ${progress}`, kind: phase === "paused" ? "wait" : "busy" };
}

export const isJobDone = (service) => service.desired_tasks > 0 && service.completed_tasks >= service.desired_tasks;

/** A job that has finished needs no task. */
export const wantedTasks = (service) => Math.max(0, service.desired_tasks - service.completed_tasks);

/** Whether a shell can be opened in a task of `service`. */
export const hasConsole = (task, service) =>
  Boolean(service?.spec.image) && task.desired === "run" && !task.lost_ms && !task.restarting &&
  ["starting", "running"].includes(task.state);

export const missesTasks = (service) =>
  !service.removing && service.running_tasks + service.completed_tasks < service.desired_tasks;

export function nodeState(node) {
  const { worker, status } = node;
  if (status.startsWith("unreachable")) return { word: "unreachable", kind: "bad" };
  if (status === "shutting_down") return { word: "shutting down", kind: "wait" };
  if (!worker) return { word: status, kind: status === "candidate" ? "wait" : "ok" };
  if (status === "down" || status === "unfit") return { word: status, kind: "bad" };
  if (worker.suspected) return { word: "not responding", kind: "wait" };
  if (worker.availability === "drain")
    return { word: worker.tasks ? "draining" : "drained", kind: "off" };
  return { word: status, kind: status === "ready" ? "ok" : "busy" };
}

export const hasRestoreEnded = ({ status }) => !["saving", "writing"].includes(status);

/** Why a restore point was taken, as `seaworthy stack points` says it. */
export function pointReason(reason) {
  if (reason.before_release) return `before release ${reason.before_release}`;
  return reason === "before_restore" ? "before a restore" : reason;
}

export const count = (number) => (Number.isFinite(number) ? number.toLocaleString("en") : "unknown");

export const plural = (count, noun, nouns = `${noun}s`) =>
  `${count.toLocaleString("en")} ${count === 1 ? noun : nouns}`;

/** A duration as one number with its unit. */
export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 48 * 3600) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} d`;
}

export const clockTime = (ms) =>
  new Date(ms).toLocaleTimeString("en-GB", {
    hour: "2-digit",
    minute: "2-digit",
    second: "2-digit",
  });

export const fullTime = (ms) => new Date(ms).toLocaleString("sv-SE");

export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (bytes >= 1024 && unit < units.length - 1) [bytes, unit] = [bytes / 1024, unit + 1];
  return `${bytes < 10 && unit ? bytes.toFixed(1) : Math.round(bytes)} ${units[unit]}`;
}

export const cores = (milli) =>
  `${(milli / 1000).toLocaleString("en", { maximumFractionDigits: 1 })}`;

/** Image and command of a service, in one line. */
export const program = (spec) =>
  [spec.image?.replace(/@sha256:(.{12}).*/, "@$1"), ...(spec.command ?? [])].filter(Boolean).join(" ");

const collator = new Intl.Collator("en", { numeric: true });
export const byName = (a, b) => collator.compare(a.name, b.name);
