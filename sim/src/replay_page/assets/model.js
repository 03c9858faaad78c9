// The run, as the other parts use it. All times are virtual microseconds.

const byId = (id) => document.getElementById(id);
const run = JSON.parse(byId("data").textContent);
const { timeline, terms = [], ids = {}, messages = [], operations = [] } = run.details ?? {};

const seconds = (us, digits = 6) => `${(us / 1e6).toFixed(digits)} s`;
const duration = (us) => (us < 1e6 ? `${(us / 1e3).toFixed(us < 1e4 ? 3 : 1)} ms` : seconds(us, 3));
const shorten = (text, length) => (text.length > length ? `${text.slice(0, length)}…` : text);
const clamp = (value, low, high) => Math.max(low, Math.min(high, value));

/** An element. Strings among its children are always text. */
function element(tag, properties, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children.flat().filter(Boolean));
  return made;
}

/** The kinds of events, with their names and whether they are shown at first. */
const CLASSES = {
  story: ["story", true],
  operation: ["operations", true],
  request: ["requests", true],
  election: ["votes", true],
  replication: ["replication", true],
  heartbeat: ["heartbeats", true],
  other: ["other messages", false],
  detail: ["log details", false],
};

const namesById = new Map(Object.entries(ids).map(([name, id]) => [String(id), name]));
/** Logs call a manager by its id, and the page by its name. */
const withNames = (text) => text.replace(/\bnode (\d+)/g, (all, id) => namesById.get(id) ?? all);

const plain = (text) =>
  text.replace(/\bv(\d+)/g, "value $1").replace(/(created|put|deleted|then|else) at (\d+)/g, "$1 at revision $2");

/** Each has `kind`, `at`, `place` and `text`. Messages and operations may have an `end`. */
const events = [
  ...run.lines.map((line) => ({
    kind: line.level === 0 ? "story" : "detail",
    at: line.at_us,
    place: line.place,
    text: withNames(line.text),
    isWrong: line.place === "checker",
  })),
  ...operations.map((one) => ({
    kind: "operation",
    at: one.call_us,
    end: one.return_us,
    place: `c${one.client}`,
    text: plain(`${one.request} → ${one.answer}`),
    key: `${one.client},${one.id}`,
  })),
  ...messages.map((one) => ({
    kind: one.class,
    at: one.sent_us,
    end: one.read_us,
    place: one.from,
    to: one.to,
    term: one.term,
    text: one.text,
  })),
].sort((a, b) => a.at - b.at);

const runEnd = (events.at(-1)?.at ?? 0) + 1000;
const operationsByKey = new Map(events.filter((one) => one.key).map((one) => [one.key, one]));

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

const lanes = (() => {
  const names = new Set([FAULT_LANE]);
  for (const { place, to } of events) names.add(laneOf(place)).add(laneOf(to ?? place));
  const rank = (name) => (name === FAULT_LANE ? 0 : /^n\d+$/.test(name) ? 1 : 2);
  return [...names].sort((a, b) => rank(a) - rank(b) || a.localeCompare(b, "en", { numeric: true }));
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
    const word = state === "Follower" && place.startsWith("w") ? "worker" : state.toLowerCase();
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

const faults = [
  ...(timeline?.fault_intervals ?? []).map(({ from_us: at, to_us: end, place, kind, text }) => {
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
  if (!answer) return "No answer.";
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

