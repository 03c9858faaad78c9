// The verdict: which invariants broke, where, and the operations that show it.

const KINDS_MAX = 12;
const FAULTS_MAX = 4;
const REPEATS_MAX = 50;

/** The first failure of each checker, with the events at which it shows. The earliest comes first. */
const failures = [...Map.groupBy(run.failures, ([name, text]) => name ?? text.replace(/\d/g, ""))]
  .slice(0, KINDS_MAX)
  .map(([, all]) => locate(all[0][0], all.map(([, text]) => withNames(text))))
  .sort((a, b) => a.at - b.at);

/** Events that the chart emphasises, whatever the filter. */
const marked = failures.flatMap((failure) => failure.events);

/** Checkers of histories run at the end, so the operations that they name say more than their time. */
function locate(name, texts) {
  const find = (keys) => keys.map((key) => operationsByKey.get(key.join())).filter(Boolean);
  const named = [...texts[0].matchAll(/client (\d+) op (\d+)/g)].map((found) => found.slice(1));
  let wrong = find(named.slice(-1));
  const context = find(named.slice(0, -1));
  if (wrong.length === 0) {
    const line = events.find((one) => one.text === `FAILED: ${texts[0]}`);
    wrong = [writeNamedIn(texts[0]) ?? line ?? events.at(-1)].filter(Boolean);
  }
  for (const one of wrong) one.isWrong = true;
  for (const answer of wrong.map(answerOf)) if (answer) answer.isWrong = true;
  const all = [...new Set([...context.map(writeReadBy).filter(Boolean), ...context, ...wrong])].sort((a, b) => a.at - b.at);
  const [first] = wrong;
  return { name, texts, events: all, first, at: first?.end ?? first?.at ?? 0 };
}

/** The write of the value that a read returned. */
function writeReadBy(read) {
  const value = read.text.match(/→ (value \d+)/)?.[1];
  const put = new RegExp(`put "[^"]*" ${value}\\b`);
  return value && events.find((one) => one.key && put.test(one.text));
}

/** The write of a change that a watcher has missed, such as `of "k1" at 17`. */
function writeNamedIn(text) {
  const revision = text.match(/of "[^"]*" at (\d+)/)?.[1];
  const answer = new RegExp(`→ (written|deleted|then|else).*, at revision ${revision}$`);
  return revision && events.find((one) => one.key && answer.test(one.text));
}

function showVerdict() {
  const names = [...new Set(failures.map((one) => one.name ?? "other check"))];
  const verdict = names.length ? `Failed: ${names.join(", ")}` : "Passed";
  Object.assign(byId("verdict"), { textContent: names.length ? verdict : run.scenario, className: names.length ? "bad" : "" });
  document.title = `${run.scenario}, seed ${run.seed}: ${verdict}`;
  const cut = (what, end) => end && `The run is too long: ${what} after ${seconds(end, 1)} are omitted.`;
  byId("about").textContent = [
    `Simulated run${names.length ? ` of ${run.scenario}` : ""}, seed ${run.seed}, profile ${run.profile || "unknown"}:`,
    `${seconds(runEnd, 1)}, ${events.length.toLocaleString("en")} events, trace ${run.hash.slice(0, 16)}.`,
    !names.length && "It passed all checks of Seaworthy's guarantees.",
    operations.length && "c1, c2, … are clients.",
    !run.details && "The process of the run was killed, so its events are lost.",
    cut("messages", run.details?.messages_end_us),
    cut("log details", run.lines_end_us),
  ].filter(Boolean).join(" ");
  const [first, ...later] = failures.map(failureCard);
  const summary = element("summary", {}, `Checks that failed later (${later.length})`);
  byId("failures").append(first ?? "", later.length ? element("details", {}, summary, later) : "");
}

function failureCard(failure) {
  const { name, texts, first, at } = failure;
  const onclick = () => {
    goToFailure(failure);
    byId("run").scrollIntoView();
  };
  const title = name ? `Violated invariant: ${name}` : "Failed check";
  const latest = faults.filter((one) => one.at <= at).sort((a, b) => b.end - a.end).slice(0, FAULTS_MAX);
  return element(
    "div",
    { className: "failure" },
    element("h2", {}, `${title}, at ${seconds(at)}`, first && element("button", { onclick }, "Show")),
    element("p", {}, plain(texts[0].split("\n")[0])),
    first?.key && historyPicture(failure.events),
    element("p", {}, `Latest faults until then: ${latest.map(describeFault).join("; ") || "none"}.`),
    element(
      "details",
      {},
      element("summary", {}, `Messages of the checker (${texts.length})`),
      element("pre", {}, texts.slice(0, REPEATS_MAX).join("\n")),
    ),
  );
}

function describeFault({ place, text, at, end }) {
  return `${place === "net" ? "" : `${place} `}${text} (${seconds(at, 3)} to ${seconds(end, 3)})`;
}

/** Operations as bars from call to answer. Only the order of times matters, so they are evenly spaced. */
function historyPicture(list) {
  const endOf = (one) => one.end ?? runEnd;
  const times = [...new Set(list.flatMap((one) => [one.at, endOf(one)]))].sort((a, b) => a - b);
  const percent = (time) => (100 * times.indexOf(time)) / Math.max(1, times.length - 1);
  const row = (one) => {
    const style = `margin-left: ${percent(one.at)}%; margin-right: ${100 - percent(endOf(one))}%`;
    const ends = [`called ${seconds(one.at)}`, one.end == null ? "no response" : `answered ${seconds(one.end)}`];
    return element(
      "button",
      { className: `operation ${one.isWrong ? "wrong" : ""}`, onclick: () => zoomTo([one], one) },
      element(
        "span",
        {},
        element("b", { className: one.isWrong ? "bad" : "" }, `${one.isWrong ? "✗ " : ""}${one.place} `),
        `${one.text}. `,
        element("span", { className: "dim" }, describeAnswer(one)),
        one.isWrong && unappliedAt(one) > 0 && element("b", {}, `Committed entries that it had not applied: ${unappliedAt(one)}.`),
      ),
      element("span", { className: "track" }, element("span", { style }, ends.map((end) => element("span", {}, end)))),
    );
  };
  const note = element("p", { className: "dim legend" }, "In order of time, not to scale. Click one to zoom to it.");
  return element("div", { className: "history" }, list.map(row), note);
}

