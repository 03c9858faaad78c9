// Draws the lanes and the overview.

const [NAMES_PX, AXIS_PX] = [96, 24];
const LANE_PX = clamp(Math.floor(460 / lanes.length), 30, 56);
/** With more messages in view, a sample is drawn: more arrows could not be told apart. */
const ARROWS_MAX = 600;
const LABELLED_MAX = 40;
const HIT_PX = 7;

const lanePlaces = new Map(lanes.map((name, at) => [name, AXIS_PX + (at + 0.6) * LANE_PX]));
const yOf = (place) => lanePlaces.get(laneOf(place));
let chartWidth = 0;
const xOf = (time) => NAMES_PX + ((time - view.from) / (view.to - view.from)) * (chartWidth - NAMES_PX);
const timeOf = (x) => view.from + ((x - NAMES_PX) / (chartWidth - NAMES_PX)) * (view.to - view.from);
/** The left end and the width of something that lasts, within the chart. */
function extentOf({ at, end }) {
  const left = Math.max(NAMES_PX, xOf(at));
  return [left, Math.max(2, Math.min(chartWidth, xOf(end ?? at)) - left)];
}
const isInView = ({ at, end }) => at <= view.to && (end ?? at) >= view.from;

const colours = {};
/** Red and amber are left for failures and faults. */
const TERM_HUES = [200, 260, 150, 315, 225, 120, 290];
const termColour = (term) =>
  term === undefined ? colours.dim : `oklch(${colours["term-light"]} 0.13 ${TERM_HUES[term % TERM_HUES.length]})`;

/** What was drawn, for the pointer: event and line. */
let targets = [];

function prepare(canvas, height) {
  const style = getComputedStyle(canvas);
  for (const name of ["surface", "text", "dim", "line", "accent", "bad", "fault", "term-light"]) {
    colours[name] = style.getPropertyValue(`--${name}`);
  }
  canvas.style.height = `${height}px`;
  canvas.width = canvas.clientWidth * devicePixelRatio;
  canvas.height = height * devicePixelRatio;
  const pen = canvas.getContext("2d");
  pen.scale(devicePixelRatio, devicePixelRatio);
  return Object.assign(pen, { font: `12px ${style.fontFamily}`, textBaseline: "middle" });
}

function box(pen, colour, x, y, width, height, alpha = 1) {
  Object.assign(pen, { fillStyle: colour, globalAlpha: alpha }).fillRect(x, y, width, height);
  pen.globalAlpha = 1;
}

/** Writes the first of `texts` that fits into `width`. */
function label(pen, colour, texts, x, y, width = Infinity) {
  const text = width > 8 && texts.find((one) => pen.measureText(one).width <= width);
  if (text) Object.assign(pen, { fillStyle: colour }).fillText(text, x, y);
}

function stroke(pen, colour, lines, alpha = 1, lineWidth = 1) {
  Object.assign(pen, { strokeStyle: colour, globalAlpha: alpha, lineWidth }).beginPath();
  for (const [x1, y1, x2, y2] of lines) {
    pen.moveTo(x1, y1);
    pen.lineTo(x2, y2);
  }
  pen.stroke();
  pen.globalAlpha = 1;
}

function drawChart() {
  const height = AXIS_PX + lanes.length * LANE_PX + 18;
  const pen = prepare(byId("chart"), height);
  chartWidth = pen.canvas.clientWidth;
  targets = [];
  const inView = view.shown.filter(isInView);
  drawAxis(pen, height);
  for (const fault of faults.filter(isInView)) drawFault(pen, fault, height);
  drawMessages(pen, inView.filter((one) => one.to), height);
  for (const list of periods.values()) list.filter(isInView).forEach((one) => drawPeriod(pen, one));
  drawMarks(pen, inView.filter((one) => !one.to));
  for (const one of marked.filter(isInView)) drawEmphasised(pen, one, one.isWrong ? colours.bad : colours.accent);
  const { selected } = view;
  if (selected?.kind && isInView(selected)) drawEmphasised(pen, selected, selected.isWrong ? colours.bad : colours.text);
  box(pen, colours.text, xOf(view.cursor), AXIS_PX, 1, height, 0.6);
  box(pen, colours.surface, 0, 0, NAMES_PX, height);
  for (const name of lanes) label(pen, colours.text, [name], 8, yOf(name));
}

function drawAxis(pen, height) {
  const least = timeOf(NAMES_PX + 100) - view.from;
  const power = Math.floor(Math.log10(least));
  const step = [1, 2, 5, 10].map((factor) => factor * 10 ** power).find((one) => one >= least);
  for (let time = Math.ceil(view.from / step) * step; time < view.to; time += step) {
    box(pen, colours.line, xOf(time), 0, 1, height);
    label(pen, colours.dim, [seconds(time, clamp(6 - power, 0, 6))], xOf(time) + 4, 12);
  }
  for (const name of lanes) box(pen, colours.line, 0, yOf(name), chartWidth, 1);
}

function drawFault(pen, fault, height) {
  const [x, width] = extentOf(fault);
  const top = yOf(fault.place) - 0.6 * LANE_PX;
  box(pen, colours.fault, x, top, width, fault.place === "net" ? height : LANE_PX, 0.08);
  const hatching = [];
  for (let left = x; left + 8 < x + width; left += 10) hatching.push([left, top + LANE_PX, left + 8, top]);
  stroke(pen, colours.fault, hatching, 0.2);
  label(pen, colours.fault, [fault.text, fault.text.split(":")[0]], x + 4, top + 8, width - 4);
  targets.push([fault, [x, top + 8, x + width, top + 8]]);
}

function drawPeriod(pen, period) {
  if (period.role === "down") return;
  const [[x, width], y] = [extentOf(period), yOf(period.place)];
  const [leads, colour] = [period.role === "leader", termColour(period.term)];
  const half = leads ? 8 : 2;
  box(pen, colour, x, y - half, width, 2 * half);
  const texts = [describePeriod(period), period.role];
  label(pen, leads ? colours.surface : colour, texts, x + 8, leads ? y : y + 11, width - 10);
}

function drawMessages(pen, list, height) {
  const oneIn = Math.ceil(list.length / ARROWS_MAX);
  const alpha = clamp(12 / Math.sqrt(list.length + 200), 0.2, 0.85);
  // By time, so that the sample stays the same while the view moves.
  const sample = list.filter((one) => (Math.imul(one.at, 0x9e3779b1) >>> 8) % oneIn === 0);
  for (const one of sample.slice(0, 2 * ARROWS_MAX)) drawArrow(pen, one, termColour(one.term), alpha);
  if (list.length <= LABELLED_MAX) labelArrows(pen);
  const note = `1 in ${oneIn} messages is drawn: zoom in or filter to see all`;
  if (oneIn > 1) label(pen, colours.dim, [note], NAMES_PX + 4, height - 9);
}

/** Writes its text beside each arrow, where there is room. */
function labelArrows(pen) {
  const taken = [];
  for (const [message, [x1, y1, x2, y2]] of targets.filter(([one]) => one.to)) {
    const along = Math.min(1, LANE_PX / 2 / Math.abs(y2 - y1));
    const [x, y, text] = [x1 + along * (x2 - x1) + 6, y1 + along * (y2 - y1), shorten(message.text, 38)];
    const right = x + pen.measureText(text).width;
    if (taken.some((one) => Math.abs(one.y - y) < 12 && one.x < right && x < one.right)) continue;
    taken.push({ x, y, right });
    label(pen, colours.dim, [text], x, y);
  }
}

function drawArrow(pen, message, colour, alpha, lineWidth) {
  const [x1, y1] = [xOf(message.at), yOf(message.place)];
  const down = Math.sign(yOf(message.to) - y1);
  const isLost = message.end == null;
  const [x, y] = [isLost ? x1 + 6 : xOf(message.end), yOf(message.to) - down * (isLost ? LANE_PX / 2 : 7)];
  const angle = Math.atan2(y - y1, x - x1);
  const tip = isLost
    ? [-3, 3].map((side) => [x - 3, y - side, x + 3, y + side])
    : [-0.4, 0.4].map((side) => [x, y, x - 7 * Math.cos(angle + side), y - 7 * Math.sin(angle + side)]);
  stroke(pen, colour, [[x1, y1, x, y], ...tip], alpha, lineWidth);
  targets.push([message, [x1, y1, x, y]]);
}

/** Operations and lines of the log, at most one for each few pixels of a lane. */
function drawMarks(pen, list) {
  const taken = { story: {}, operation: {}, detail: {} };
  for (const one of list) {
    if (xOf(one.end ?? one.at) < taken[one.kind][one.place]) continue;
    const [[x, width], y] = [extentOf(one), yOf(one.place)];
    taken[one.kind][one.place] = x + width + 1;
    if (one.kind === "story") box(pen, colours.text, x - 1, y - 10, 3, 20);
    else if (one.kind === "detail") box(pen, colours.dim, x, y - 5, 1, 10);
    else {
      box(pen, colours.dim, x, y - 7, width, 14, 0.25);
      label(pen, colours.text, [one.text, one.text.split(" →")[0]], x + 3, y, width - 4);
    }
    targets.push([one, [x, y, x + width, y]]);
  }
}

function drawEmphasised(pen, event, colour) {
  if (event.to) return drawArrow(pen, event, colour, 1, 2.5);
  const [[x, width], y] = [extentOf(event), yOf(event.place)];
  box(pen, colour, x - 1, y - 9, width + 2, 18);
  const text = shorten(event.text.split(/ \(|\n/)[0], 80);
  const length = pen.measureText(text).width + 6;
  const left = clamp(x, NAMES_PX, chartWidth - length);
  box(pen, colours.surface, left, y + 9, length, 15);
  label(pen, colour, [text], left + 3, y + 17);
  targets.push([event, [x, y, x + width, y]]);
  const answer = event.key && answerOf(event);
  if (answer) drawArrow(pen, answer, colour, 1, 2.5);
}

/** The event nearest to a point of the chart, if there is one within reach. */
function eventAt(x, y) {
  let [best, least] = [null, HIT_PX];
  for (const [event, [x1, y1, x2, y2]] of targets) {
    const [dx, dy] = [x2 - x1, y2 - y1];
    const along = clamp(((x - x1) * dx + (y - y1) * dy) / (dx * dx + dy * dy || 1), 0, 1);
    const distance = Math.hypot(x1 + along * dx - x, y1 + along * dy - y);
    if (distance <= least) [best, least] = [event, distance];
  }
  return best;
}

function drawOverview() {
  const pen = prepare(byId("overview"), 34);
  const scale = pen.canvas.clientWidth / runEnd;
  const bar = (colour, { at, end }, y, height, alpha) =>
    box(pen, colour, at * scale, y, Math.max(2, (end - at) * scale), height, alpha);
  for (const fault of faults) bar(colours.fault, fault, 4, 6, 0.6);
  const leaders = [...periods.values()].flat().filter((one) => one.role === "leader" && !one.isPaused);
  for (const one of leaders.sort((a, b) => a.term - b.term)) {
    bar(termColour(one.term), one, 14, 16);
    const texts = [`${one.place} leads term ${one.term}`, one.place];
    label(pen, colours.surface, texts, one.at * scale + 4, 22, (one.end - one.at) * scale - 4);
  }
  for (const { at, isWrong } of marked) if (isWrong) bar(colours.bad, { at, end: at }, 0, 34);
  pen.strokeStyle = colours.text;
  pen.strokeRect(view.from * scale, 0.5, (view.to - view.from) * scale, 33);
}

