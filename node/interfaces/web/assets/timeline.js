// The releases and restore points of a stack in one list, newest first.

import { html, useEffect, useRef, useState } from "./ui.js";
import { get } from "./client.js";
import { Problem } from "./actions.js";
import { Ago, State, usePoll } from "./parts.js";
import { Release, Rollback } from "./releases.js";
import { AbortRestore, Restore, RestoreProgress, TakePoint } from "./restore.js";
import { fullTime, hasRestoreEnded, plural, pointReason, size } from "./words.js";

export function Timeline({ name, services }) {
  const path = `/v1/stacks/${encodeURIComponent(name)}`;
  const { stack, error } = useStack(path);
  const { points = [], hasSchedule, isLoading, reload, error: pointsError } =
    usePoints(path, stack);

  const [dialog, setDialog] = useState(null);
  const close = () => setDialog(null);
  const open = (Content, props) => setDialog({ Content, props });
  const actions = {
    rollBack: (to) => open(Rollback, { to }),
    restore: (point) => open(Restore, { point }),
    undo: ({ undo_point: point, scope }) => open(Restore, { point, scope, isUndo: true }),
    abort: () => open(AbortRestore),
  };

  if (stack?.isMissing && points.length === 0 && !pointsError) return null;
  const isRestoring = stack?.restore && !hasRestoreEnded(stack.restore);
  const canTakePoint = hasSchedule && !stack.isMissing && !stack.is_point_requested && !isRestoring;

  return html`
    <section class="timeline">
      <div class="page">
        <h2>Timeline</h2>
        <div class="actions">
          ${
            (hasSchedule || pointsError) &&
            html`<button aria-disabled=${isLoading} onClick=${reload}>Reload points</button>`
          }
          ${
            hasSchedule &&
            html`<button aria-disabled=${!canTakePoint}
              onClick=${() => canTakePoint && open(TakePoint)}>Take a point</button>`
          }
        </div>
      </div>
      <${Problem} error=${error} />
      <${Problem} error=${pointsError} />
      ${stack && html`<${RestoreProgress} ...${{ name, stack, actions }} />`}
      ${stack && html`<${PointProgress} ...${{ stack, isRestoring }} />`}
      ${stack && html`<${Entries} ...${{ path, stack, points, actions }} />`}
      ${
        hasSchedule === false &&
        html`<p class="note dim">
          Restore points need a backup schedule: <code>seaworthy backup schedule set --help</code>
        </p>`
      }
      ${
        dialog &&
        html`<${dialog.Content} ...${{ name, path, stack, services, close }} ...${dialog.props} />`
      }
    </section>
  `;
}

/** A removed stack has no record, but it may have points, from which it can be restored. */
const MISSING_STACK = { releases: [], isMissing: true };

/** The last known record of a stack. A failed poll must not look like a change of its points. */
function useStack(path) {
  const { value, error } = usePoll(() => get(`${path}?consistency=local`), [path]);
  const known = useRef(null);

  const isMissing = error?.status === 404;
  known.current = isMissing ? MISSING_STACK : (value ?? known.current);
  return { stack: known.current, error: isMissing ? null : error };
}

/**
 * Listing points reads the backup storage, so they are not polled. They are loaded again when the
 * record of the stack shows that they have changed, and on `reload`.
 */
function usePoints(path, stack) {
  const [result, setResult] = useState({});
  const [reloads, setReloads] = useState(0);
  const { newest_point: newest, restore } = stack ?? {};

  useEffect(() => {
    if (!stack) return;
    let isOver = false;
    const finish = (update) => isOver || setResult(update);

    setResult((old) => ({ ...old, isLoading: true }));
    readPoints(path).then(finish, (error) =>
      finish((old) => ({ ...old, error, isLoading: false })),
    );
    return () => (isOver = true);
  }, [Boolean(stack), newest?.id, restore?.id, restore?.status, reloads]);

  return { ...result, reload: () => result.isLoading || setReloads(reloads + 1) };
}

async function readPoints(path) {
  // A missing schedule and unreadable storage are both conflicts, but only the second is an error.
  const { status } = await get("/v1/backup?consistency=local");
  if (!status.schedule) return { hasSchedule: false };

  const { points } = await get(`${path}/points?consistency=local`);
  return { hasSchedule: true, points };
}

function PointProgress({ stack, isRestoring }) {
  // The failures of a restore count here too, but its own progress already shows them.
  const failure = stack.point_failure;
  const hasFailed = failure && !isRestoring && failure.error !== stack.restore?.error;

  return html`
    <div role="status">
      ${
        stack.is_point_requested &&
        html`<p><${State} state=${{ word: "Taking a restore point…", kind: "busy" }} /></p>`
      }
      ${hasFailed && html`<p class="problem">The last restore point failed: ${failure.error}</p>`}
    </div>
  `;
}

function Entries({ path, stack, points, actions }) {
  const stackId = points.find((point) => point.id === stack.newest_point?.id)?.stack_id;
  const pointRow = (point) =>
    html`<${Point} key=${point.id} ...${{ point, stack, stackId, actions }} />`;

  const row = ({ key, release, point, run }) => {
    if (point) return pointRow(point);
    if (run?.length === 1) return pointRow(run[0]);
    if (run) return html`<${Run} key=${key} points=${run} pointRow=${pointRow} />`;
    return html`<${Release} key=${key} ...${{ path, release, stack }}
      rollBack=${() => actions.rollBack(release.number)} />`;
  };

  const entries = collapse(merge(stack.releases, points));
  return html`<ol class="releases" aria-label="Timeline">${entries.toReversed().map(row)}</ol>`;
}

/** Returns entries that have a `release` or a `point`, oldest first. */
function merge(releases, points) {
  const pointEntries = points.map((point) => {
    // The point before a release is taken after that was submitted, but has nothing of it.
    const next = releases.find((release) => release.number === point.reason.before_release);
    const ms = Math.min(point.time_ms, next?.created_ms ?? Infinity);
    return { key: `point ${point.id}`, ms, point };
  });
  const releaseEntries = releases.map((release) => ({
    key: `release ${release.number}`,
    ms: release.created_ms,
    release,
  }));

  // The sort is stable, so a point stays before a release of the same time.
  return [...pointEntries, ...releaseEntries].sort((a, b) => a.ms - b.ms);
}

/**
 * Replaces consecutive periodic points with a `run`. All points that are older than the kept
 * releases form one run too, because a stack that is deployed often has hundreds of those.
 */
function collapse(entries) {
  const oldestReleaseAt = entries.findIndex((entry) => entry.release);
  const collapsed = [];

  for (const [at, entry] of entries.entries()) {
    const previous = collapsed.at(-1);
    const belongsInRun = at < oldestReleaseAt || entry.point?.reason === "periodic";
    if (!belongsInRun) {
      collapsed.push(entry);
    } else if (previous?.run) {
      previous.run.push(entry.point);
    } else {
      // The key names no point of the run, so that it stays open while points come and expire.
      collapsed.push({ key: `after ${previous?.key}`, run: [entry.point] });
    }
  }
  return collapsed;
}

/** `points` are ordered oldest first. */
function Run({ points, pointRow }) {
  const [isOpen, setOpen] = useState(false);
  const isPeriodic = points.every((point) => point.reason === "periodic");
  const title = plural(points.length, isPeriodic ? "periodic point" : "older point");

  const period = `${fullTime(points[0].time_ms)} to ${fullTime(points.at(-1).time_ms)}`;
  const addedBytes = points.reduce((sum, point) => sum + point.added_bytes, 0);
  const partialCount = points.filter((point) => point.is_partial).length;

  return html`
    <li>
      <div class="summary">
        <span>${title}</span>
        ${
          partialCount > 0 &&
          html`<${State} state=${{ word: `${partialCount} partial`, kind: "wait" }} />`
        }
        <span class="dim">${period} · ${size(addedBytes)} added</span>
        <span class="actions">
          <button aria-expanded=${isOpen} onClick=${() => setOpen(!isOpen)}>Points</button>
        </span>
      </div>
      ${
        isOpen &&
        html`<ol class="run" aria-label=${title}>${points.toReversed().map(pointRow)}</ol>`
      }
    </li>
  `;
}

/** `stackId` is that of the present stack, if it is known. */
function Point({ point, stack, stackId, actions }) {
  const { id, time_ms: ms, lacks } = point;
  const facts = [
    pointReason(point.reason),
    stackId !== undefined && point.stack_id !== stackId && "of an earlier stack with this name",
    point.release && `has release ${point.release}`,
    `${size(point.added_bytes)} added`,
    fullTime(ms),
  ];
  const { restore } = stack;
  const isUndoPoint = restore?.undo_point === id && hasRestoreEnded(restore);

  return html`
    <li>
      <div class="summary">
        <span>Point ${id}</span>
        ${point.is_partial && html`<${State} state=${{ word: "partial", kind: "wait" }} />`}
        <span class="dim">${facts.filter(Boolean).join(" · ")} · <${Ago} ms=${ms} /> ago</span>
        <span class="actions">
          ${
            isUndoPoint &&
            html`<button onClick=${() => actions.undo(restore)}>Undo restore</button>`
          }
          <button aria-label=${`Restore point ${id}`} onClick=${() => actions.restore(id)}>
            Restore
          </button>
        </span>
      </div>
      ${lacks && html`<p class="dim">Not in this point: ${lacks.join(", ")}.</p>`}
    </li>
  `;
}
