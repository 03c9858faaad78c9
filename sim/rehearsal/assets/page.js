// Draws a rehearsal. The program has judged it: grades, verdict and advice are in the data.

const byId = (id) => document.getElementById(id);
const data = JSON.parse(byId("data").textContent);
const { result, advice } = data;

/** With more columns, the advice is below the matrix. */
const BESIDE_MAX = 4;
/** With more columns, those that survive each single failure are hidden at first. */
const COLUMNS_MAX = 8;
const NAMES_MAX = 3;

/** From the best to the worst, with the words of the legend. */
const GRADES = {
  fine: "keeps serving",
  pause: `pauses for up to ${data.pause_ms_max / 1000} s`,
  unknown: "unknown",
  failing: "fails some requests",
  down: "down, recovers automatically",
  until_repaired: "down until repaired",
  data_lost: "loses data",
};
const CLASSES = ["single", "rollout", "several"];
/** Outages of one kind share a row, which shows their worst effects. */
const KINDS = {
  machine: "A machine loses power",
  freeze: "A machine freezes",
  reboot: "A machine reboots",
  zone: "A zone loses power",
  cut_machine: "A machine is cut off",
  cut_zone: "A zone is cut off",
  cut_link: "A link is cut",
  full_disk: "A disk is full",
  lost_disk: "A disk is lost",
  rollout: "A bad rollout",
  pair: "Two failures at once",
};

/** An element. Strings among its children are always text. */
function element(tag, properties, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children.flat(2).filter(Boolean));
  return made;
}

const counted = (count, one, many = `${one}s`) => `${count} ${count === 1 ? one : many}`;
const seconds = (ms) => `${(ms / 1000).toFixed(1)} s`;
const time = ({ ms }) => (ms === undefined ? "until repaired" : ms ? seconds(ms) : "none");
const listed = (names) => names.slice(0, NAMES_MAX).join(", ") + (names.length > NAMES_MAX ? ` and ${names.length - NAMES_MAX} more` : "");
const withCode = (text) => text.split("`").map((part, index) => (index % 2 ? element("code", {}, part) : part));
const small = (text, className = "") => text && element("small", { className }, text);
const block = (lines) => lines.length > 0 && element("pre", {}, lines.join("\n"));
const points = (items) => items.length > 0 && element("ul", { className: "points" }, items.map((item) => element("li", {}, item)));
const folded = (title, ...children) => element("details", {}, element("summary", {}, title), ...children);
const nameOf = ({ kind, name }) => result.subjects.find(({ subject }) => subject.kind === kind && subject.name === name).label;

function table(head, lines) {
  const line = (tag, cells) => element("tr", {}, cells.map((cell) => element(tag, {}, cell)));
  return element("table", { className: "plain" }, line("th", head), lines.map((cells) => line("td", cells)));
}

const rows = result.outages.map(({ outage, runs, effects }, index) => {
  const row = { ...outage, runs, class: data.judged[index].class, kind: outage.faults.length > 1 ? "pair" : outage.faults[0].kind };
  row.cells = effects.map((effect, column) => {
    const { kind, name } = effect.subject;
    const limit = result.limits.find(({ subject, exceeded_by }) => subject.kind === kind && subject.name === name && exceeded_by.includes(outage.name));
    return { ...effect, row, limit, grade: data.judged[index].grades[column], advice: [] };
  });
  return row;
});
for (const [index, { cells }] of advice.entries()) for (const [row, column] of cells) rows[row].cells[column].advice.push(index);

const rankOf = (cell) => Object.keys(GRADES).indexOf(cell.grade);
const isSerious = (cell) => !["fine", "pause"].includes(cell.grade);
const lengthOf = (cell) => cell.downtime.worst.ms ?? Number.MAX_SAFE_INTEGER;
const failedOf = (cell) => (cell.downtime.worst.ms === undefined ? 0 : (cell.failed_calls?.worst ?? 0));
const worstFirst = (a, b) => rankOf(b) - rankOf(a) || lengthOf(b) - lengthOf(a) || failedOf(b) - failedOf(a);
const worstOf = (cells) => cells.reduce((worst, cell) => (worstFirst(cell, worst) < 0 ? cell : worst));
const failingPercent = (cell) => cell.facts.find((fact) => fact.kind === "keeps_failing")?.percent;

const measured = rows.filter((row) => row.cells.length).sort((a, b) => CLASSES.indexOf(a.class) - CLASSES.indexOf(b.class));
/** The outages that the headline is about. */
const leading = measured.filter((row) => row.class === measured[0].class);
const columns = (leading.length ? result.subjects : [])
  .map(({ subject, is_public }, index) => ({ subject, is_public, index, worst: worstOf(leading.map((row) => row.cells[index])) }))
  .sort((a, b) => b.is_public - a.is_public || (a.is_public ? 0 : isSerious(b.worst) * rankOf(b.worst) - isSerious(a.worst) * rankOf(a.worst)));
const mainColumns = columns.filter(({ worst, index }, place) => place < COLUMNS_MAX || isSerious(worst) || measured.some((row) => row.cells[index].limit));

const unknown = [...new Set(rows.flatMap((row) => row.cells.flatMap((cell) => cell.unknown)))];

function showVerdict() {
  const [first, ...others] = data.verdict;
  document.title = `Rehearsal: ${first.text}`;
  byId("about").append(data.about);
  byId("verdict").append(first.text);
  byId("findings").append(...others.map(({ is_good, text }) => element("li", { className: `mark ${is_good ? "fine" : "down"}` }, text)));
  for (const { outage, broken_runs: runs } of result.outages.filter((row) => row.broken_runs.length)) {
    byId("broken").hidden = false;
    byId("broken").append(folded(`${outage.title}: ${counted(runs.length, "run")}`, runs.map((run) => [element("p", {}, run.failure), block([run.replay])])));
  }
}

/** The figure of a cell, and the lines below it. */
function wordsOf(cell) {
  const { usual, worst } = cell.downtime;
  const percent = failingPercent(cell);
  if (cell.grade === "data_lost") return ["data lost"];
  if (cell.grade === "unknown") return ["unknown", worst.ms > 0 && `at least ${time(worst)}`];
  if (cell.grade === "failing") return [`${percent} % of requests`, "keep failing"];
  if (worst.ms === undefined) return [time(worst), usual.ms !== undefined && `median ${time(usual)}`];
  const failed = cell.failed_calls?.worst;
  return [time(worst) + (cell.unknown.length ? " (uncertain)" : ""), worst.ms > 0 && cell.row.runs > 1 && `median ${time(usual)}`, percent ? `${percent} % keep failing` : failed > 0 && counted(failed, "failed request")];
}

function matrixRow(title, outages, shown, className = "") {
  const cells = shown.map(({ index }) => {
    const all = outages.map((row) => row.cells[index]);
    const cell = worstOf(all);
    const [figure, ...notes] = wordsOf(cell);
    const button = element(
      "button",
      { className: `${cell.grade} ${isSerious(cell) ? "serious" : ""}`, title: cell.row.title, onclick: () => showDetail(cell) },
      element("span", { className: "mark" }, figure),
      notes.map((note) => small(note)),
      all.some((other) => other.limit) && small(cell.grade === "unknown" ? "limit not met" : "over the limit", "over"),
    );
    return element("td", {}, button);
  });
  return element("tr", { className }, element("th", { scope: "row" }, title), cells);
}

/** The rows of the single outages exist only while their group is open: there may be thousands of cells. */
function matrixGroup(outages, shown) {
  const [first] = outages;
  const body = element("tbody", { className: first.class === "several" && !leading.includes(first) ? "beyond" : "" });
  const toggle = element("button", { ariaExpanded: "false" }, KINDS[first.kind], small(`the worst of ${outages.length}`));
  toggle.onclick = () => {
    const opens = body.rows.length === 1;
    toggle.ariaExpanded = String(opens);
    const sorted = outages.toSorted((a, b) => rankOf(worstOf(b.cells)) - rankOf(worstOf(a.cells)));
    if (opens) body.append(...sorted.map((row) => matrixRow(row.title, [row], shown, "part")));
    else for (const row of body.querySelectorAll(".part")) row.remove();
  };
  body.append(matrixRow(outages.length > 1 ? toggle : first.title, outages, shown));
  return body;
}

const replicasOf = ({ replicas }) => (replicas === null ? "on each worker" : counted(replicas, "replica"));

function showMatrix() {
  const shown = byId("all-columns").checked ? columns : mainColumns;
  const heads = shown.map(({ subject }) => {
    const note = { ingress: "one machine’s address", keys: "and deployments", topic: "topic" }[subject.kind] ?? replicasOf(data.services.find(({ name }) => name === subject.name));
    return element("th", { scope: "col" }, nameOf(subject), small(note));
  });
  const groups = [...Map.groupBy(measured, (row) => row.kind).values()];
  const head = element("thead", {}, element("tr", {}, element("th", { scope: "col" }, small("Outage")), heads));
  byId("matrix").replaceChildren(head, ...groups.map((outages) => matrixGroup(outages, shown)));
  const note = element("td", { colSpan: shown.length + 1 }, small("Beyond the verdict: several failures at once"));
  document.querySelector(".beyond")?.before(element("tbody", { className: "divider" }, element("tr", {}, note)));
}

function showLegend() {
  const used = new Set(data.judged.flatMap((row) => row.grades));
  const grades = Object.entries(GRADES).filter(([grade]) => used.has(grade));
  byId("legend").append(...grades.map(([grade, words]) => element("li", { className: `mark ${grade}` }, words)));
}

const FACTS = {
  copies_hit: ({ hit, of, machines }) => `${of === 1 ? "Its only replica" : `${hit} of its ${of} replicas`} ran on ${listed(machines)}.`,
  pending: ({ tasks, reason }) => `${counted(tasks, "task")} could not be scheduled: ${reason}`,
  replaced: ({ after_ms, machine }) => `A new replica started on ${machine} after ${seconds(after_ms)}.`,
  no_majority: ({ left, of }, { kind }) => `Quorum was lost: ${left} of ${counted(of, kind === "topic" ? "replica" : "manager")} remained.`,
  lease_ended: () => "A task was stopped, because its worker could not renew its lease.",
  needs: ({ service }) => `It needs ${nameOf({ kind: "service", name: service })}, whose requests failed too.`,
  disk_full: ({ machine }) => `Its writes failed, because the disk of ${machine} was full.`,
  keeps_failing: ({ percent }) => `${percent} % of requests still failed at the end.`,
  rollout: ({ was_rolled_back }) => `The bad version was ${was_rolled_back ? "" : "not "}rolled back.`,
  not_back: () => "It was still down after the repair.",
};

const dataName = ({ volume }, subject) => (volume ? `Volume ${volume}` : subject.kind === "keys" ? "Keys and the cluster's state" : `Records of ${subject.name}`);

function showDetail(cell) {
  const [dialog, { subject }] = [byId("detail"), cell];
  const close = () => dialog.close();
  const spread = (title, values, format) => values && [title, ...[values.best, values.usual, values.worst].map(format)];
  // Otherwise their number shows only how long the run was.
  const callsEnd = cell.downtime.worst.ms !== undefined && !failingPercent(cell);
  const figures = [
    spread("Downtime", cell.downtime, time),
    callsEnd && spread("Failed requests", cell.failed_calls, String),
    spread("Recovery after the repair", cell.after_repair_ms, seconds),
  ];
  const facts = [
    ...cell.facts.map((fact) => FACTS[fact.kind](fact, subject)),
    ...cell.data_at_risk.map((risk) => `${dataName(risk, subject)} on ${listed(risk.machines)}: ${risk.is_lost ? "lost, unless there is a backup" : "unavailable until the repair"}.`),
    ...cell.unknown,
    subject.kind === "ingress" && "Clients of this address reach no service while its machine is down.",
    cell.limit && `This does not meet your limit of ${cell.limit.max_ms / 1000} s.`,
  ];
  const links = cell.advice.map((index) => element("a", { href: `#advice-${index + 1}`, onclick: close }, advice[index].title));
  const content = element(
    "div",
    {},
    element("button", { className: "close", onclick: close }, "Close"),
    element("h2", { id: "detail-title" }, cell.row.title),
    element("p", { className: `mark ${cell.grade}` }, `${nameOf(subject)}: ${GRADES[cell.grade]}`),
    table([counted(cell.row.runs, "run"), "Best", "Median", "Worst"], figures.filter(Boolean)),
    points(facts.filter(Boolean)),
    links.length > 0 && [element("h3", {}, "Recommendations"), points(links)],
    element("h3", {}, `Replay the worst run, seed ${cell.worst_seed}`),
    block([cell.replay]),
  );
  dialog.replaceChildren(content);
  dialog.showModal();
}

function showAdvice() {
  const items = advice.map(({ title, why, compose, commands, cells }, index) =>
    element(
      "li",
      { id: `advice-${index + 1}` },
      element("h3", {}, title),
      element("p", {}, withCode(why), ` Seen in ${counted(new Set(cells.map(([row]) => row)).size, "outage")}.`),
      block(compose),
      compose.length && commands.length ? folded("Without a Compose file", block(commands)) : block(commands),
    ),
  );
  byId("advice").append(...items);
  const open = measured.filter((row) => row.cells.some((cell) => !cell.advice.length && (cell.limit || (isSerious(cell) && cell.grade !== "unknown" && row.class !== "several"))));
  const rest = open.length ? `There is no advice for some effects of ${listed(open.map((row) => row.name))}. Their replays show what happened.` : !items.length && !unknown.length && "No change is needed to survive single failures.";
  if (rest) byId("advice").after(element("p", { className: "dim", style: "margin-top: 10px" }, rest));
}

function showDataAtRisk() {
  const risks = measured.flatMap((row) => row.cells.flatMap((cell) => cell.data_at_risk.map((risk) => ({ ...risk, row, name: dataName(risk, cell.subject) }))));
  const lines = [...Map.groupBy(risks.sort((a, b) => b.is_lost - a.is_lost), (risk) => risk.name)].map(([name, all]) => {
    const outages = (isLost) => listed([...new Set(all.filter((risk) => risk.is_lost === isLost).map((risk) => `\`${risk.row.name}\``))]);
    const [lost, away] = [outages(true), outages(false)];
    const fates = [lost && `lost in the outages ${lost}`, away && `unavailable in the outages ${away}`].filter(Boolean);
    return element("p", { className: lost ? "mark data_lost" : "" }, element("b", {}, name), withCode(`: ${fates.join("; ")}.`));
  });
  const [grade, text] = unknown.length ? ["unknown", "No loss was found, but not everything is known."] : ["fine", "None of these outages loses data."];
  const none = risks.some((risk) => risk.is_lost) ? "" : element("p", { className: `mark ${grade}` }, text);
  byId("data-at-risk").append(none, ...lines);
}

function showReplay() {
  byId("replay").hidden = columns.length === 0;
  if (columns.length === 0) return;
  const cell = worstOf(columns.map((column) => column.worst));
  const text = `${cell.row.title}, seed ${cell.worst_seed}. This writes a page with each task, each failed request and each message.`;
  byId("replay").append(element("p", {}, text), block([cell.replay]));
}

function showAssumptions() {
  byId("unknown").hidden = unknown.length === 0;
  byId("unknown").append(points(unknown.map(withCode)) || "");
  if (data.load_balancer_ms !== null) byId("ingress").textContent = `a load balancer that detects a dead machine in ${seconds(data.load_balancer_ms)}`;
  else if (data.floating_ip) byId("ingress").textContent = `the floating IP, initially on ${data.floating_ip}`;
  const machines = data.machines.map(({ name, zone, role }) => [name, zone ?? "none", role === "both" ? "manager and worker" : role]);
  const services = data.services.map((service) => [nameOf({ kind: "service", name: service.name }), replicasOf(service), `${seconds(service.start_ms)}${service.is_assumed ? " (assumed)" : ""}`]);
  const tables = [table(["Machine", "Zone", "Role"], machines), table(["Service", "Replicas", "Start time"], services)];
  byId("method").append(points(result.notes.map((note) => withCode(note.includes("`") ? note : note.replace(/--[a-z-]+/g, "`$&`")))) || "", folded("The cluster that was rehearsed", tables));
}

byId("results").classList.toggle("many", columns.length > BESIDE_MAX);
byId("all-columns").parentNode.hidden = mainColumns.length === columns.length;
byId("all-columns").after(` Show ${columns.length - mainColumns.length} more that are less affected`);
byId("all-columns").onchange = showMatrix;
const scroller = byId("matrix").parentNode;
const sizes = new ResizeObserver(() => (byId("sideways").hidden = scroller.scrollWidth <= scroller.clientWidth));
for (const watched of [scroller, byId("matrix")]) sizes.observe(watched);
showVerdict();
showMatrix();
showLegend();
showAdvice();
showDataAtRisk();
showReplay();
showAssumptions();
