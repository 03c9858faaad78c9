// The run, as the other parts use it. All times are virtual microseconds.

const byId = (id) => document.getElementById(id);
const run = JSON.parse(byId("data").textContent);
const { timeline, terms = [], ids = {}, operations = [] } = run.details ?? {};

const seconds = (us, digits = 6) => `${(us / 1e6).toFixed(digits)} s`;
const duration = (us) => (us < 1e6 ? `${(us / 1e3).toFixed(us < 1e4 ? 3 : 1)} ms` : seconds(us, 3));
const shorten = (text, length) => (text.length > length ? `${text.slice(0, length)}…` : text);
const abridged = (text) => [120, 90, 70, 55, 42, 32, 24, 16].map((length) => shorten(text, length));
const counted = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;
const byName = new Intl.Collator("en", { numeric: true }).compare;
const clamp = (value, low, high) => Math.max(low, Math.min(high, value));

/** An element. Strings among its children are always text. */
function element(tag, properties, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children.flat().filter(Boolean));
  return made;
}

/** Splits a list between the neighbours that do not belong together. */
function runsOf(list, belongTogether) {
  const runs = [];
  for (const item of list) {
    if (runs.length && belongTogether(runs.at(-1).at(-1), item)) runs.at(-1).push(item);
    else runs.push([item]);
  }
  return runs;
}

const namesById = new Map(Object.entries(ids).map(([name, id]) => [String(id), name]));
/** Logs call a manager by its id, and the page by its name. */
const withNames = (text) => text.replace(/\bnode (\d+)/g, (all, id) => namesById.get(id) ?? all);

const plain = (text) =>
  text.replace(/\bv(\d+)/g, "value $1").replace(/(created|put|deleted|then|else) at (\d+)/g, "$1 at revision $2");

const nodes = new Set(timeline?.state_changes.map((change) => change.place));
const placeAt = (index) => run.texts[index];

/** Each has `kind`, `at`, `place` and `text`. Messages and operations may have an `end`. */
const events = [
  ...run.lines.map(([at, place, level, text]) => ({
    kind: level === 0 ? "story" : "detail",
    at,
    place: placeAt(place),
    text: withNames(run.texts[text]),
    isWrong: placeAt(place) === "checker",
  })),
  ...operations.map((one) => ({
    kind: "operation",
    at: one.call_us,
    end: one.return_us,
    place: `c${one.client}`,
    text: plain(`${one.request} → ${one.answer}`),
    key: `${one.client},${one.id}`,
  })),
  ...run.messages.map(([at, end, from, to, kind, term, text]) => {
    return { kind, at, end, place: placeAt(from), to: placeAt(to), term: term ?? undefined, text: run.texts[text] };
  }),
].sort((a, b) => a.at - b.at);

const runEnd = (events.at(-1)?.at ?? 0) + 1000;
/** Processes that ran until the end count as serving until this time. */
const lastLineAt = run.details?.end_us ?? runEnd;
const operationsByKey = new Map(events.filter((one) => one.key).map((one) => [one.key, one]));

const storyEvents = events.filter((event) => event.kind === "story");
const isStep = ({ text }) => text.startsWith("— ");
/** Before this, the cluster is being set up. */
const firstStepAt = storyEvents.find(isStep)?.at ?? 0;

/** The index of the first event at or after a time. */
function indexAt(list, time) {
  let [low, high] = [0, list.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (list[middle].at < time) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** The simulator's own events share a lane. */
const FAULT_LANE = "faults";
const laneOf = (place) => (["storm", "net", "checker"].includes(place) ? FAULT_LANE : place);

const FLEET_LANE = "fleet";

const managers = new Set([...Object.keys(ids), ...terms.map(([, place]) => place)]);
const roleOf = (place) => (managers.has(place) ? "manager" : nodes.has(place) ? "worker" : undefined);
const rankOf = (place) => ([FAULT_LANE, FLEET_LANE].includes(place) ? 0 : ({ manager: 1, worker: 2 }[roleOf(place)] ?? 3));

/** All that can have a lane, from the top. */
const places = (() => {
  const names = new Set([FAULT_LANE, ...nodes]);
  for (const { place, to } of events) names.add(laneOf(place)).add(laneOf(to ?? place));
  return [...names].sort((a, b) => rankOf(a) - rankOf(b) || byName(a, b));
})();

/** For each node, the periods in which its role, its term and its pause do not change. */
const periods = (() => {
  const termsAt = new Map(terms.map(([at, place, term]) => [`${at} ${place}`, term]));
  const all = new Map();
  for (const { at_us: at, place, state } of timeline?.state_changes ?? []) {
    if (!all.has(place)) all.set(place, []);
    const last = all.get(place).at(-1);
    const keepsRole = state === "Paused" || state === "Resumed";
    // The timeline calls a running worker a follower.
    const word = state === "Follower" && !managers.has(place) ? "running" : state.toLowerCase();
    const role = keepsRole ? (last?.role ?? "running") : word;
    const term = keepsRole ? last?.term : termsAt.get(`${at} ${place}`);
    const isPaused = state === "Paused";
    if (last?.role === role && last.term === term && last.isPaused === isPaused) continue;
    if (last) last.end = at;
    all.get(place).push({ place, at, end: runEnd, role, term, isPaused });
  }
  return all;
})();

const periodAt = (place, time) => periods.get(place)?.findLast((one) => one.at <= time);
const describePeriod = ({ role, term, isPaused }) =>
  `${role}${term === undefined ? "" : ` in term ${term}`}${isPaused ? ", paused" : ""}`;

const isOfLog = (one) => !one.to && /^(persists|advances|applies|started:)/.test(one.text);
const logEvents = Map.groupBy(events.filter(isOfLog), (one) => one.place);

/** How far a manager is with the control group's log, by the events since its last start. */
function describeLog(place, time) {
  const all = logEvents.get(place) ?? [];
  if (time > (run.lines_end_us ?? runEnd) || periodAt(place, time)?.role === "down") return "";
  const last = (pattern, words) => {
    for (let at = indexAt(all, time + 1) - 1; at >= 0 && !all[at].text.startsWith("started"); at--) {
      if (pattern.test(all[at].text)) return all[at].text.replace(pattern, words);
    }
  };
  const parts = [
    last(/^persists entry (\d+)/, "on disk $1"),
    last(/^advances its commit index to (\d+)/, "committed $1"),
    last(/^applies entry (\d+) \(revision (\d+).*/, "applied $1 = revision $2"),
  ].filter(Boolean);
  return parts.length ? ` (log entries: ${parts.join(", ")})` : "";
}

const machineOf = (place) => place.replace(/\/worker$/, "");

const faults = [
  ...(timeline?.fault_intervals ?? []).flatMap(({ from_us: at, to_us: end, place, kind, text }) => {
    // In a rehearsal, these machines are also cut off from the callers.
    const island = text.match(/^cut off: (.*)/)?.[1].split(/[, ]+/);
    const hosts = [...nodes].filter((host) => island?.includes(machineOf(host)));
    if (hosts.length) return hosts.map((host) => ({ at, end, place: host, text: "cut off", isCutOff: true }));
    return { at, end, place, text: `${kind === "Cut" ? "network" : kind.toLowerCase()}: ${text}` };
  }),
  ...[...periods.values()]
    .flat()
    .filter((one) => one.isPaused || one.role === "down")
    .map(({ at, end, place, isPaused }) => ({ at, end, place, text: isPaused ? "paused" : "down" })),
];

/** The last answer that the client read during an operation. It tells which node answered. */
function answerOf(operation) {
  if (operation.end == null) return undefined;
  const during = events.slice(indexAt(events, operation.at), indexAt(events, operation.end + 1));
  const isRead = (one) => one.to === operation.place && one.end != null && one.end <= operation.end;
  return during.filter(isRead).sort((a, b) => a.end - b.end).at(-1);
}

function describeAnswer(operation) {
  const answer = answerOf(operation);
  if (!answer) return "No response.";
  const period = periodAt(answer.place, answer.at);
  const role = period ? `, which saw itself as ${describePeriod(period)}` : "";
  return `Answered by ${answer.place}${role}${describeLog(answer.place, answer.at)}.`;
}

/** The number of committed entries that the answering manager had not applied yet. */
function unappliedAt(operation) {
  const answer = answerOf(operation);
  const found = answer && describeLog(answer.place, answer.at).match(/committed (\d+), applied (\d+)/);
  return found ? found[1] - found[2] : 0;
}

/** What the user has chosen. `shown` has the events that pass the filter. */
const view = { from: 0, to: runEnd, cursor: 0, selected: null, shown: [] };

