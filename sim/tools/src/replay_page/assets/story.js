// What happened, in a few lines, and when a failure became inevitable.

const STORY_LINES_MAX = 12;
const NAMES_MAX = 5;
/** The same thing on several nodes within this time is one line. */
const TOGETHER_US = Math.min(6e6, runEnd / 25);
/** Events of the fleet that the lanes of tasks show better, or that explain nothing. */
const ROUTINE = /^(task\.(?!assigned|failed|rejected)|node\.(joined|labelled|updated)|volume\.(created|placed))/;

const listed = (names) =>
  names.length > NAMES_MAX ? `${names.slice(0, NAMES_MAX - 1).join(", ")} and ${names.length - NAMES_MAX + 1} more` : names.join(", ");

/** A step without a text is logged as its table. */
function describeStep(text) {
  const value = (key) => text.match(new RegExp(`^{.*? ${key} = "([^"]*)"`))?.[1].replaceAll("_", " ");
  return ["kind", "who", "service"].map(value).filter(Boolean).join(": ") || text;
}

const taskIn = (text, kind) => text.match(new RegExp(`^task\\.${kind}: \\S+ \\(task (\\d+)`))?.[1];
const assignedAt = new Map(storyEvents.map(({ text, at }) => [taskIn(text, "assigned"), at]));

/** Who and what, if an event is worth words in the chart. The simulator logs such ones in capitals. */
function wordsOf(event) {
  const { place, text } = event;
  if (isStep(event)) return { what: describeStep(text.slice(2)), isStep: true };
  if (place === FLEET_LANE) {
    const created = taskIn(text, "created");
    const waits = created && (assignedAt.get(created) ?? runEnd) - event.at > TOGETHER_US;
    if (waits) return { who: text.split(" ")[1], what: "pending" };
    if (ROUTINE.test(text)) return undefined;
    const message = text.replace(/^\S+: | \((task|epoch) \d+\)/g, "");
    if (text.startsWith("task.assigned")) return { who: message.replace("assigned to", "on"), what: "placed" };
    const [, who, what] = message.match(/^worker (\S+) (?:is )?(.*)/) ?? [];
    return { who, what: what ?? message };
  }
  if (!periods.has(place) || !/^(is started|[^:]*\b[A-Z]{4,}\b)/.test(text)) return undefined;
  const what = text.split("\n")[0].replace(/\b(?!SIG)[A-Z]{4,}\b/g, (word) => word.toLowerCase());
  return { who: place, what: what.replace(/^is /, "").replace(/^loses/, "lost").replace(/^receives/, "got").replace("BUG", "bug") };
}

for (const event of storyEvents) if (event.at >= firstStepAt) event.words = wordsOf(event);

/** Events with words, of which equal ones are merged. */
const happenings = [...Map.groupBy(storyEvents.filter((event) => event.words), (event) => event.words.what).values()]
  .flatMap((same) => runsOf(same, (last, next) => next.words.who && next.at - last.at < TOGETHER_US))
  .map((same) => {
    const [{ at, place, words }] = same;
    const who = listed([...new Set(same.map((event) => machineOf(event.words.who ?? "")))].sort(byName));
    const text = words.what === "placed" ? `new tasks: ${who}` : `${who} ${words.what}`.trim();
    return { at, place, text, isStep: words.isStep };
  })
  .sort((a, b) => a.at - b.at);

/** What the users of a service have noticed, and what its replicas did. */
function describeHarm({ shortages, calls }) {
  const steps = shortages.flat();
  const least = steps.toSorted((a, b) => a.count - b.count)[0];
  const total = (some) => seconds(some.reduce((sum, step) => sum + step.end - step.at, 0), 1);
  const parts = [];
  if (least?.count === 0) parts.push(`no replica up for ${total(steps.filter((step) => step.count === 0))}`);
  else if (least) parts.push(`degraded for ${total(steps)} (at worst ${least.count} of ${least.of})`);
  if (calls.failed.length) parts.push(`${counted(calls.failed.length, "request")} failed`);
  else if (calls.answered.length) parts.push("no request failed");
  if (calls.retried.length) parts.push(`${calls.retried.length} retried`);
  return parts.join(", ");
}

function storyLine(event) {
  const onclick = () => zoomTo([event], event, 2e6);
  const time = element("button", { onclick, title: "Zoom to it" }, seconds(event.at, 1));
  return element("li", {}, time, element(event.isStep ? "b" : "span", {}, shorten(event.text, 160)));
}

/** A list whose end is folded away. */
function foldedList(items, shown, className) {
  const list = (some) => element("ul", { className }, some);
  const rest = items.slice(shown);
  return [list(items.slice(0, shown)), rest.length && element("details", {}, element("summary", {}, `${rest.length} more`), list(rest))];
}

function showStory() {
  const harmed = services.filter((service) => harmOf(service) > 0);
  const spared = services.filter((service) => !harmed.includes(service)).map((service) => service.name);
  const lines = harmed.map((service) => element("li", {}, element("b", {}, `${service.name}: `), `${describeHarm(service)}.`));
  const part = (title, ...children) => element("div", {}, element("h2", {}, title), ...children);
  const note = spared.length && element("p", { className: "dim" }, `Unaffected: ${listed(spared)}.`);
  // The card of a failure is more important.
  const shown = failures.length ? 4 : STORY_LINES_MAX;
  if (happenings.length && !marked.some((event) => event.key)) byId("story").append(part("What happened", foldedList(happenings.map(storyLine), shown, "moments")));
  if (services.length) byId("story").append(part("Impact on services", foldedList(lines, shown / 2, ""), note));
}

/** The share of the branches that fail like the run, by the time at which they left it. */
const curve = run.branches
  .filter((point) => point.runs > 0)
  .map(({ at_us: at, runs, failed }) => ({ at, share: failed / runs, count: `${failed} of ${runs}` }))
  .sort((a, b) => a.at - b.at);

/** Smaller rises between two points may be chance. */
const RISE_MIN = 0.33;
const steepest = curve
  .slice(1)
  .map((to, index) => ({ from: curve[index], to, at: curve[index].at, end: to.at, rise: to.share - curve[index].share }))
  .filter(({ rise }) => rise >= RISE_MIN)
  .sort((a, b) => b.rise - a.rise)[0];

function showCurve() {
  if (curve.length === 0) return;
  const certain = curve[curve.findLastIndex((point) => point.share < 1) + 1];
  const verdict = certain ? `From ${seconds(certain.at, 3)} on, every branch fails.` : "Even some of the latest branches pass.";
  byId("inevitable").hidden = false;
  byId("curve").ariaLabel = `Failed branches: ${curve.map(({ at, count }) => `${count} at ${seconds(at, 3)}`).join(", ")}`;
  byId("rise").append(element("b", {}, verdict));
  if (!steepest) return;
  const { at, end, from, to } = steepest;
  const text = `The largest rise, from ${from.count} to ${to.count}, is between ${seconds(at, 3)} and ${seconds(end, 3)}.`;
  const onclick = () => {
    zoomTo([steepest], { at, end, place: "branches", text });
    byId("run").scrollIntoView();
  };
  byId("rise").append(` ${text} `, element("button", { onclick }, "Show"));
  const during = storyEvents.filter((event) => at <= event.at && event.at <= end);
  const lines = during.map((event) => storyLine({ ...event, text: `${event.place} ${event.text}` }));
  byId("rise").after(element("div", {}, foldedList(lines, 4, "moments")));
}

function drawCurve() {
  if (curve.length === 0) return;
  const pen = prepare(byId("curve"), 150);
  const [left, right, top, bottom] = [52, pen.canvas.clientWidth - 16, 28, 126];
  const [from, to] = [curve[0].at, Math.max(curve[0].at + 1000, curve.at(-1).at)];
  const x = (time) => left + ((right - left) * (time - from)) / (to - from);
  const y = (share) => bottom - (bottom - top) * share;
  for (const share of [0, 0.5, 1]) {
    box(pen, colours.line, left, y(share), right - left, 1);
    label(pen, colours.dim, [`${100 * share} %`], 6, y(share));
  }
  for (const [time, text] of ticks(from, to, right - left)) label(pen, colours.dim, [text], x(time) - 8, bottom + 14, right + 24 - x(time));
  if (steepest) box(pen, colours.bad, x(steepest.at), top, Math.max(2, x(steepest.end) - x(steepest.at)), bottom - top, 0.12);
  const steps = happenings.filter((step) => step.isStep && from <= step.at && step.at <= to);
  for (const [index, { at, text }] of steps.entries()) {
    box(pen, colours.fault, x(at), 6, 1, bottom - 6, 0.6);
    label(pen, colours.fault, abridged(text), x(at) + 4, 13, x(steps[index + 1]?.at ?? to) - x(at) - 6);
  }
  const points = curve.map((point) => [x(point.at), y(point.share)]);
  stroke(pen, colours.bad, points.slice(1).map((point, index) => [...points[index], ...point]), 1, 2);
  for (const [across, down] of points) box(pen, colours.bad, across - 2.5, down - 2.5, 5, 5);
}

