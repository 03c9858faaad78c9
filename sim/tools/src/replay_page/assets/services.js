// Services: their tasks, their serving replicas and the requests to them.

/** Calls that went wrong belong to one burst unless they are this far apart. */
const BURST_GAP_US = 5e6;

/** Most affected first. Keys and topics of a rehearsal have only calls. */
const services = Object.entries(run.details?.services ?? {})
  .map(([name, data]) => {
    const place = `service ${name}`;
    const copies = countCopies(data).map((step) => ({ ...step, place }));
    const calls = { answered: data.answered_us, retried: data.retried_us, failed: data.failed_us };
    for (const times of Object.values(calls)) times.sort((a, b) => a - b);
    // The first calls fail while the caller has not found the service yet.
    calls.failed = calls.failed.filter((at) => at >= Math.min(calls.answered[0] ?? 0, firstStepAt));
    const shortages = runsOf(copies.filter((step) => step.isShort), (last, next) => last.end === next.at);
    return { name, place, copies, shortages, calls, bursts: burstsOf(name, calls), tasks: taskRows(name, data) };
  })
  .sort((a, b) => harmOf(b) - harmOf(a));

/** Only for the order. A second without replicas weighs as much as its five requests. */
function harmOf({ calls, shortages }) {
  const weights = shortages.flat().map((step) => ((step.end - step.at) / 1e6) * (step.count ? 0.001 : 5));
  return calls.failed.length + calls.retried.length / 10 + weights.reduce((sum, weight) => sum + weight, 0);
}

/** When a process was ready, and its machine not cut off. */
function servingSpans({ host, serving_us }) {
  const cuts = faults.filter((fault) => fault.isCutOff && fault.place === host);
  const without = (spans, cut) => spans.flatMap(([from, to]) => [[from, Math.min(to, cut.at)], [Math.max(from, cut.end), to]]);
  return cuts.reduce(without, serving_us ? [serving_us] : []).filter(([from, to]) => from < to);
}

/** The periods in which the numbers of serving and of desired replicas do not change. */
function countCopies({ wanted, processes }) {
  const spans = processes.flatMap(servingSpans);
  const times = [...new Set([...spans.flat(), ...wanted.map(([at]) => at)])].sort((a, b) => a - b);
  const steps = [];
  // Copies that never ran are not missing: the service is starting or growing.
  let reached = 0;
  for (const at of times.filter((time) => time < lastLineAt)) {
    const count = spans.filter(([from, to]) => from <= at && at < to).length;
    const of = wanted.findLast(([from]) => from <= at)?.[1] ?? count;
    const done = processes.filter((process) => process.reason === "done" && process.ended_us <= at).length;
    const last = steps.at(-1);
    if (last?.count === count && last.of === of) continue;
    if (last) last.end = at;
    reached = Math.min(of, Math.max(reached, count));
    steps.push({ at, end: runEnd, count, of, isShort: count + done < reached, text: `${count} of ${of} replicas up` });
  }
  return steps;
}

function burstsOf(name, calls) {
  const words = { failed: "failed", retried: "retried" };
  const all = Object.values(calls).flat();
  return Object.keys(words).flatMap((outcome) =>
    runsOf(calls[outcome], (last, next) => next - last < BURST_GAP_US).map((times) => {
      const [at, end] = [times[0], times.at(-1)];
      const total = all.filter((time) => at <= time && time <= end).length;
      const share = total > times.length ? `${times.length} of ${total} calls` : counted(total, "call");
      return { at, end, place: `requests to ${name}`, isBad: outcome === "failed", text: `${share} ${words[outcome]}` };
    }),
  );
}

/** One row for each slot, and further ones where its processes overlap. */
function taskRows(name, { processes }) {
  const hasVersions = new Set(processes.map((process) => process.version)).size > 1;
  const rows = [];
  for (const { host, slot, task, version, started_us: at, serving_us, ended_us, reason } of processes) {
    let row = rows.find((other) => other.slot === slot && other.bars.at(-1).end <= at);
    if (!row) rows.push((row = { slot, place: `${name}.${slot}`, bars: [] }));
    const brief = `on ${host}${hasVersions ? `, version ${version}` : ""}`;
    const text = `task ${task} ${brief}${serving_us ? "" : ", never ready"}${reason && `; ended: ${reason}`}`;
    const serving = servingSpans({ host, serving_us }).map(([from, to]) => ({ at: from, end: to < lastLineAt ? to : runEnd }));
    row.bars.push({ at, end: ended_us ?? runEnd, place: row.place, host, brief, text, reason, serving });
  }
  return rows.sort((a, b) => a.slot - b.slot);
}

function drawCopies(pen, { copies }, lane) {
  const most = Math.max(1, ...copies.map((step) => Math.max(step.count, step.of)));
  const [bottom, full] = [lane.top + lane.height - 2, lane.height - 8];
  for (const step of copies.filter(isInView)) {
    const [[x, width], height] = [extentOf(step), (full * step.count) / most];
    const colour = step.isShort ? (step.count ? colours.fault : colours.bad) : colours.accent;
    if (step.isShort) box(pen, colour, x, bottom - full, width, full, step.count ? 0.06 : 0.14);
    box(pen, colour, x, bottom - height, width, height, 0.16);
    box(pen, colour, x, bottom - height - 1, width, 2);
    label(pen, colour, [step.text, `${step.count} of ${step.of}`, `${step.count}`], x + 5, bottom - 8, width - 6);
    targets.push([step, [x, lane.y, x + width, lane.y]]);
  }
}

/** The worse the outcome of a call, the taller its stroke. */
function drawCalls(pen, { calls, bursts }, { y }) {
  for (const [outcome, colour, half] of [["answered", "accent", 1], ["retried", "fault", 4], ["failed", "bad", 8]]) {
    const columns = new Set(calls[outcome].filter((at) => isInView({ at })).map((at) => Math.round(xOf(at))));
    for (const x of columns) box(pen, colours[colour], x, y - half, 2, 2 * half);
  }
  for (const burst of bursts.filter(isInView)) {
    const [x, width] = extentOf(burst);
    caption(burst.isBad ? colours.bad : colours.fault, [burst.text], width > 260 ? x + width / 2 - 70 : x + width + 8, y, { isSolid: true });
    targets.push([burst, [x, y, x + width, y]]);
  }
}

function drawTasks(pen, { bars }, { y }) {
  for (const [index, bar] of bars.entries()) {
    if (!isInView(bar)) continue;
    const [x, width] = extentOf(bar);
    box(pen, colours.dim, x, y - 1, width, 2);
    for (const span of bar.serving.filter(isInView)) {
      const [left, length] = extentOf(span);
      box(pen, colours.soft, left, y - 7, length, 14);
      box(pen, colours.accent, left, y - 7, 2, 14);
      label(pen, colours.text, [bar.brief, bar.host], left + 6, y, length - 8);
    }
    if (!bar.serving.some(isInView)) caption(colours.dim, [`${bar.brief}, not serving`, bar.host], x + 6, y, { width, isSolid: true });
    const room = Math.min(chartWidth, xOf(bars[index + 1]?.at ?? runEnd)) - x - width - 6;
    if (bar.reason) caption(colours.dim, [`× ${bar.host}: ${bar.reason}`, "×"], x + width + 3, y, { width: room });
    targets.push([bar, [x, y, x + width, y]]);
  }
}

