// Draws the lanes and the overview.

/** With more messages in view, a sample is drawn: more arrows could not be told apart. */
const ARROWS_MAX = 600;
const LABELLED_MAX = 40;
const HIT_PX = 7;

let [chartWidth, namesWidth] = [0, 0];
const xOf = (time) => namesWidth + ((time - view.from) / (view.to - view.from)) * (chartWidth - namesWidth);
const timeOf = (x) => view.from + ((x - namesWidth) / (chartWidth - namesWidth)) * (view.to - view.from);
/** The left end and the width of something that lasts, within the chart. */
function extentOf({ at, end }) {
  const left = Math.max(namesWidth, xOf(at));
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
  for (const name of ["surface", "text", "dim", "line", "accent", "soft", "bad", "fault", "term-light"]) {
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

/** Texts that wait until the lines are drawn, so that none crosses them. */
let captions = [];

/** Like `label`, but left out where another caption is. With `rows`, it tries the rows below. */
function caption(colour, texts, x, y, options = {}) {
  captions.push({ colour, texts, x, y, width: Infinity, rows: 1, rank: 1, ...options });
}

function drawCaptions(pen) {
  const taken = [];
  for (const { colour, texts, x, y, width, rows, isSolid } of captions.sort((a, b) => a.rank - b.rank)) {
    if (width < 8) continue;
    const options = texts.flatMap((text) => {
      const length = pen.measureText(text).width;
      if (length > Math.min(width, chartWidth - namesWidth - 4)) return [];
      const left = clamp(x, namesWidth + 2, chartWidth - length - 2);
      return Array.from({ length: rows }, (_, row) => ({ text, left, right: left + length + 6, y: y + 14 * row }));
    });
    const overlap = (a, b) => Math.abs(a.y - b.y) < 12 && a.left < b.right && b.left < a.right;
    const free = options.find((option) => !taken.some((other) => overlap(option, other)));
    if (!free) continue;
    taken.push(free);
    box(pen, colours.surface, free.left - 2, free.y - 7, free.right - free.left - 2, 14, isSolid ? 1 : 0.85);
    label(pen, colour, [free.text], free.left, free.y);
  }
}

function drawChart() {
  const height = lanes.at(-1).top + lanes.at(-1).height + 18;
  const pen = prepare(byId("chart"), height);
  chartWidth = pen.canvas.clientWidth;
  const widths = lanes.map(({ title, role = "" }) => pen.measureText(`${title} ${role}`).width + 24);
  namesWidth = clamp(Math.max(...widths), 80, chartWidth / 4);
  [targets, captions] = [[], []];
  const isDrawn = (event) => isInView(event) && laneAt(event.place);
  const inView = view.shown.filter(isDrawn);
  drawAxis(pen, height);
  for (const fault of faults.filter(isDrawn)) drawFault(pen, fault, height);
  for (const lane of lanes) lane.draw?.(pen, lane);
  drawMessages(pen, inView.filter((one) => one.to), height);
  for (const list of periods.values()) list.filter(isDrawn).forEach((one) => drawPeriod(pen, one));
  drawMarks(pen, inView.filter((one) => !one.to));
  for (const happening of happenings.filter(isDrawn)) drawHappening(pen, happening, height);
  for (const one of marked.filter(isDrawn)) drawEmphasised(pen, one, one.isWrong ? colours.bad : colours.accent);
  const { selected } = view;
  if (selected?.kind && isDrawn(selected)) drawEmphasised(pen, selected, selected.isWrong ? colours.bad : colours.text);
  box(pen, colours.text, xOf(view.cursor), AXIS_PX, 1, height, 0.6);
  drawCaptions(pen);
  drawNames(pen, height);
}

function drawNames(pen, height) {
  box(pen, colours.surface, 0, 0, namesWidth, height);
  for (const { title, role, isPart, isFirst, top, y } of lanes) {
    if (isFirst) box(pen, colours.line, 0, top - 2, chartWidth, 1);
    // Long names tend to differ at their ends.
    const texts = [title, ...[30, 20, 14, 10, 7].map((length) => `…${title.slice(-length)}`)];
    label(pen, isPart ? colours.dim : colours.text, texts, isPart ? 18 : 8, y, namesWidth - 10);
    const x = pen.measureText(title).width + 14;
    if (role) label(pen, colours.dim, [role, role[0]], x, y, namesWidth - x);
  }
}

/** Round times with their texts, for an axis of `width` pixels. */
function* ticks(from, to, width) {
  const least = (100 * (to - from)) / width;
  const power = Math.floor(Math.log10(least));
  const step = [1, 2, 5, 10].map((factor) => factor * 10 ** power).find((one) => one >= least);
  for (let time = Math.ceil(from / step) * step; time < to; time += step) yield [time, seconds(time, clamp(6 - power, 0, 6))];
}

function drawAxis(pen, height) {
  for (const [time, text] of ticks(view.from, view.to, chartWidth - namesWidth)) {
    box(pen, colours.line, xOf(time), 0, 1, height);
    label(pen, colours.dim, [text], xOf(time) + 4, 12);
  }
  for (const { place, y } of lanes) if (place && rankOf(place) > 0) box(pen, colours.line, 0, y, chartWidth, 1);
}

function drawFault(pen, fault, chartHeight) {
  const [[x, width], { top, height, y }] = [extentOf(fault), laneAt(fault.place)];
  box(pen, colours.fault, x, top, width, fault.place === "net" ? chartHeight : height, 0.07);
  const hatching = [];
  for (let left = x; left + 8 < x + width; left += 10) hatching.push([left, top + height, left + 8, top]);
  stroke(pen, colours.fault, hatching, 0.2);
  const row = fault.place === "net" ? top + height - 8 : y - 12;
  caption(colours.fault, [...abridged(fault.text), fault.text.split(":")[0]], x + 5, row, { width: width - 4, rank: 2 });
  targets.push([fault, [x, row, x + width, row]]);
}

/** Words for the two lanes at the top. A step also has a line through all lanes. */
function drawHappening(pen, { at, place, text, isStep }, height) {
  if (rankOf(laneOf(place)) > 0) return;
  const [x, { top }] = [xOf(at), laneAt(place)];
  box(pen, isStep ? colours.fault : colours.text, x - 1, top + 2, 2, 40);
  if (isStep) box(pen, colours.fault, x, top, 1, height, 0.5);
  caption(isStep ? colours.fault : colours.text, abridged(text), x + 6, top + 9, { rows: 3, isSolid: true });
}

function drawPeriod(pen, period) {
  if (period.role === "down") return;
  const [[x, width], y] = [extentOf(period), yOf(period.place)];
  const [leads, colour] = [period.role === "leader", termColour(period.term)];
  const half = leads ? 7 : 1.5;
  box(pen, colour, x, y - half, width, 2 * half);
  const texts = [describePeriod(period), period.role];
  if (leads) label(pen, colours.surface, texts, x + 8, y, width - 10);
  else if (managers.has(period.place)) caption(colour, texts, x + 8, y - 12, { width: width - 10, rank: 3 });
}

function drawMessages(pen, list, height) {
  const oneIn = Math.ceil(list.length / ARROWS_MAX);
  const alpha = clamp(12 / Math.sqrt(list.length + 200), 0.2, 0.85);
  // By time, so that the sample stays the same while the view moves.
  const sample = list.filter((one) => (Math.imul(one.at, 0x9e3779b1) >>> 8) % oneIn === 0);
  for (const one of sample.slice(0, 2 * ARROWS_MAX)) drawArrow(pen, one, termColour(one.term), alpha);
  if (list.length <= LABELLED_MAX) labelArrows();
  const note = `1 in ${oneIn} messages is drawn: zoom in or filter to see all`;
  if (oneIn > 1) label(pen, colours.dim, [note], namesWidth + 4, height - 9);
}

/** Writes its text beside each arrow, where there is room. */
function labelArrows() {
  for (const [message, [x1, y1, x2, y2]] of targets.filter(([one]) => one.to)) {
    const along = Math.min(1, laneAt(message.place).height / 2 / Math.abs(y2 - y1));
    caption(colours.dim, [shorten(message.text, 38)], x1 + along * (x2 - x1) + 6, y1 + along * (y2 - y1), { rank: 4 });
  }
}

function drawArrow(pen, message, colour, alpha, lineWidth) {
  if (!laneAt(message.place) || !laneAt(message.to)) return;
  const [x1, y1] = [xOf(message.at), yOf(message.place)];
  const down = Math.sign(yOf(message.to) - y1);
  const isLost = message.end == null;
  const [x, y] = [isLost ? x1 + 6 : xOf(message.end), yOf(message.to) - down * (isLost ? laneAt(message.to).height / 2 : 7)];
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
    if (!one.words && xOf(one.end ?? one.at) < taken[one.kind][one.place]) continue;
    const [[x, width], y] = [extentOf(one), yOf(one.place)];
    taken[one.kind][one.place] = x + width + 1;
    if (one.words && periods.has(one.place)) {
      box(pen, colours.text, x - 1, y - 18, 2, 24);
      caption(colours.text, abridged(one.words.what), x + 5, y - 13);
    } else if (one.kind !== "operation") box(pen, colours.dim, x, y - 5, 1, 10);
    else {
      box(pen, colours.dim, x, y - 7, width, 14, 0.25);
      if (width > 40) caption(colours.text, [one.text, one.text.split(" →")[0]], x + 4, y, { width: width - 8, rank: 3 });
    }
    if (one.kind === "story" && !one.words && list.length <= LABELLED_MAX) {
      caption(colours.dim, [shorten(one.text, 60)], x + 5, y - 12, { rank: 4 });
    }
    targets.push([one, [x, y, x + width, y]]);
  }
}

function drawEmphasised(pen, event, colour) {
  if (event.to) return drawArrow(pen, event, colour, 1, 2.5);
  const [[x, width], y] = [extentOf(event), yOf(event.place)];
  box(pen, colour, x - 1, y - 9, width + 2, 18);
  const text = shorten(event.text.split(/ \(|\n/)[0], 80);
  caption(colour, abridged(text), x + 3, y + 18, { rank: 0, isSolid: true });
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

