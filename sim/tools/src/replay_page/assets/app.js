// The list, the details and the controls.

const ROW_PX = 22;
const SPAN_MIN_US = 50;
const [chart, list] = [byId("chart"), byId("list")];

/** Messages would hide what happens to services. */
const showsMessages = services.length === 0 || marked.some((event) => event.key);
/** The kinds of events, with their names and whether they are shown at first. */
const CLASSES = {
  story: ["story", true],
  operation: ["operations", showsMessages],
  request: ["requests", showsMessages],
  election: ["votes", showsMessages],
  replication: ["replication", showsMessages],
  heartbeat: ["heartbeats", false],
  other: ["other messages", false],
  detail: ["log details", false],
};

let isDrawPending = false;

/** Draws everything once before the next frame. */
function redraw() {
  if (isDrawPending) return;
  isDrawPending = true;
  requestAnimationFrame(() => {
    isDrawPending = false;
    drawChart();
    drawOverview();
    drawCurve();
    drawList();
    drawState();
    const scrub = byId("scrub");
    Object.assign(scrub, { value: (scrub.max * view.cursor) / runEnd, ariaValueText: seconds(view.cursor) });
  });
}

const placesOf = ({ place, to }) => (to ? `${place} → ${to}` : place);

/** Only the rows in view exist. */
function drawList() {
  const first = Math.floor(list.scrollTop / ROW_PX);
  const rows = view.shown.slice(first, first + list.clientHeight / ROW_PX + 2).map((one, at) => {
    const marks = [one.kind === "story" && "story", one.isWrong && "bad", one === view.selected && "selected"];
    return element(
      "div",
      { className: marks.filter(Boolean).join(" "), style: `top: ${(first + at) * ROW_PX}px`, onclick: () => select(one) },
      element("span", { className: "dim" }, seconds(one.at)),
      element("span", {}, placesOf(one)),
      element("span", {}, one.text, one.to && one.end == null && " (never read)"),
    );
  });
  byId("rows").replaceChildren(...rows);
}

function drawState() {
  const time = view.cursor;
  const states = lanes.map((lane) => periodAt(lane.place, time)).filter(Boolean);
  const copies = services.map((service) => service.copies.findLast((step) => step.at <= time)).filter(Boolean);
  const active = faults.filter((one) => one.at <= time && time <= one.end);
  byId("state").replaceChildren(
    element("h2", {}, `State at ${seconds(time)}`),
    ...copies.map((step) => element("div", {}, element("b", {}, `${step.place} `), step.text)),
    ...states.map((one) => element("div", {}, element("b", {}, `${one.place} `), describePeriod(one), describeLog(one.place, time))),
    ...active.map((one) => element("p", {}, `Fault: ${describeFault(one)}`)),
  );
}

function describeTimes({ at, end, to, key, term }) {
  if (to) {
    const read = end == null ? "never read" : `read ${duration(end - at)} later`;
    return `Sent at ${seconds(at)}${term === undefined ? "" : ` in term ${term}`}, ${read}.`;
  }
  return `${key ? `Operation ${key.split(",")[1]} of this client, called at` : "At"} ${seconds(at)}${end == null ? "" : `, took ${duration(end - at)}`}.`;
}

function select(event) {
  view.selected = event;
  const zoom = element("button", { onclick: () => zoomTo([event], event) }, "Zoom to it");
  byId("detail").replaceChildren(
    element("h2", {}, placesOf(event), zoom),
    element("pre", {}, event.text),
    element("p", {}, describeTimes(event), event.key && ` ${describeAnswer(event)}`),
  );
  view.cursor = event.at;
  if (!isInView(event)) centre(event.at);
  const row = view.shown.indexOf(event);
  scrollToRow(row < 0 ? indexAt(view.shown, event.at) : row);
}

function scrollToRow(row) {
  const top = row * ROW_PX - list.scrollTop;
  if (top < 0 || top > list.clientHeight - ROW_PX) list.scrollTop = (row - 6) * ROW_PX;
  redraw();
}

function moveCursor(time) {
  view.cursor = clamp(time, 0, runEnd);
  scrollToRow(indexAt(view.shown, view.cursor));
}

function setWindow(from, span) {
  span = clamp(span, SPAN_MIN_US, runEnd);
  view.from = clamp(from, 0, runEnd - span);
  view.to = view.from + span;
  redraw();
}

const spanNow = () => view.to - view.from;
const centre = (time) => setWindow(time - spanNow() / 2, spanNow());

function scrubTo(time) {
  centre(time);
  moveCursor(time);
}

/** `fixed` stays where it is on the screen. */
function zoom(factor, fixed = isInView({ at: view.cursor }) ? view.cursor : (view.from + view.to) / 2) {
  factor = Math.max(factor, SPAN_MIN_US / spanNow());
  setWindow(fixed - (fixed - view.from) * factor, spanNow() * factor);
}

function zoomTo(some, selected, marginMin = 2_000) {
  const [from, to] = [some[0].at, Math.max(...some.map((one) => one.end ?? one.at))];
  const margin = Math.max(marginMin, (to - from) / 3);
  setWindow(from - margin, to - from + 2 * margin);
  select(selected);
}

function goToFailure(failure) {
  zoomTo(failure.events, failure.first, failure.events.length > 1 ? 10_000 : showsMessages ? 300_000 : 20e6);
}

/** An event must match all words. The name of a lane matches its events, other words the text. */
function applyFilter() {
  const kinds = new Set([...byId("classes").querySelectorAll(":checked")].map((one) => one.value));
  const words = byId("filter").value.toLowerCase().split(/\s+/).filter(Boolean);
  const names = new Map(places.map((place) => [place.toLowerCase(), place]));
  const matches = (one, word) =>
    names.has(word) ? [laneOf(one.place), one.to].includes(names.get(word)) : one.text.toLowerCase().includes(word);
  view.shown = events.filter((one) => kinds.has(one.kind) && words.every((word) => matches(one, word)));
  byId("count").textContent = [view.shown, events].map((all) => all.length.toLocaleString("en")).join(" of ");
  byId("rows").style.height = `${view.shown.length * ROW_PX}px`;
  arrangeLanes();
  moveCursor(view.cursor);
}

function onKeys(target, actions) {
  target.onkeydown = (event) => {
    if (!actions[event.key] || event.ctrlKey || event.metaKey || event.altKey) return;
    event.preventDefault();
    actions[event.key]();
  };
}

function selectNext(step) {
  const row = view.shown.indexOf(view.selected);
  const next = view.shown[row < 0 ? indexAt(view.shown, view.cursor) : row + step];
  if (next) select(next);
}

let drag = null;
chart.onpointerdown = ({ offsetX, pointerId }) => {
  drag = { x: offsetX, time: timeOf(offsetX), hasMoved: false };
  chart.setPointerCapture(pointerId);
};
chart.onpointermove = ({ offsetX, offsetY }) => {
  if (drag) {
    drag.hasMoved ||= Math.abs(offsetX - drag.x) > 4;
    if (drag.hasMoved) setWindow(view.from + drag.time - timeOf(offsetX), spanNow());
    return;
  }
  const event = eventAt(offsetX, offsetY);
  chart.title = event ? `${placesOf(event)}: ${event.text}` : "";
  chart.style.cursor = event ? "pointer" : "grab";
};
chart.onpointerup = ({ offsetX, offsetY }) => {
  if (!drag || drag.hasMoved) return;
  const event = eventAt(offsetX, offsetY);
  const { service } = lanes.findLast((lane) => lane.top <= offsetY) ?? {};
  if (service?.tasks.length && offsetX < namesWidth) {
    byId("tasks").value = byId("tasks").value === service.name ? "" : service.name;
    applyFilter();
  } else if (event) select(event);
  else moveCursor(timeOf(offsetX));
};
chart.onlostpointercapture = () => (drag = null);
chart.onwheel = (event) => {
  if (!event.ctrlKey && !event.metaKey) return;
  event.preventDefault();
  zoom(Math.exp(clamp(event.deltaY, -40, 40) / 100), timeOf(event.offsetX));
};
onKeys(chart, {
  ArrowLeft: () => scrubTo(view.cursor - spanNow() / 10),
  ArrowRight: () => scrubTo(view.cursor + spanNow() / 10),
  "+": () => zoom(1 / 2),
  "-": () => zoom(2),
});
onKeys(list, { ArrowDown: () => selectNext(1), ArrowUp: () => selectNext(-1) });
list.onscroll = drawList;
byId("overview").onpointerdown = byId("overview").onpointermove = ({ buttons, offsetX, target }) => {
  if (buttons) scrubTo((runEnd * offsetX) / target.clientWidth);
};
byId("scrub").oninput = ({ target }) => scrubTo((runEnd * target.value) / target.max);
byId("zoom-in").onclick = () => zoom(1 / 3);
byId("zoom-out").onclick = () => zoom(3);
byId("zoom-all").onclick = () => setWindow(0, runEnd);
byId("filter").oninput = byId("tasks").onchange = byId("quiet").onchange = applyFilter;
const withTasks = services.filter((service) => service.tasks.length);
byId("tasks").append(...withTasks.map(({ name }) => new Option(name)), new Option("no service", ""));
byId("tasks").parentNode.hidden = byId("service-legend").hidden = withTasks.length === 0;
byId("quiet").parentNode.hidden = quiet.size === 0;
byId("quiet").after(` ${quiet.size} unaffected workers and services`);
for (const [value, [name, checked]] of Object.entries(CLASSES)) {
  const input = element("input", { type: "checkbox", value, checked, onchange: applyFilter });
  byId("classes").append(element("label", {}, input, ` ${name}`));
}
addEventListener("resize", redraw);
matchMedia("(prefers-color-scheme: dark)").onchange = redraw;

showVerdict();
showCurve();
showStory();
applyFilter();
if (failures[0]?.first) goToFailure(failures[0]);
