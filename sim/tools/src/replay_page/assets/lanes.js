// Which lanes the chart has, and where.

const AXIS_PX = 24;
/** With more workers or services than this, those to which nothing happens are hidden at first. */
const QUIET_MAX = 9;

const workers = places.filter((place) => roleOf(place) === "worker");
const eventful = new Set([...faults, ...marked, ...storyEvents.filter((event) => event.words)].flatMap((event) => [event.place, event.words?.who]));
const quiet = new Set([
  ...(workers.length > QUIET_MAX ? workers.filter((place) => !eventful.has(place)) : []),
  ...(services.length > QUIET_MAX ? services.filter((service) => harmOf(service) === 0) : []),
]);

/** Each has `title`, `top`, `height` and `y`. Those of services have `draw`, the others `place`. */
let lanes = [];
let lanesByPlace = new Map();
const laneAt = (place) => lanesByPlace.get(laneOf(place));
const yOf = (place) => laneAt(place).y;

function serviceLanes(service) {
  const lane = (title, height, draw, data, more) => ({ title, height, service, draw: (pen, at) => draw(pen, data, at), ...more });
  const hasCopies = service.copies.length > 0;
  const hasCalls = Object.values(service.calls).some((times) => times.length);
  const tasks = service.name === byId("tasks").value ? service.tasks : [];
  return [
    hasCopies && lane(service.name, 36, drawCopies, service, { isFirst: true }),
    hasCalls && lane(hasCopies ? "calls" : service.name, 24, drawCalls, service, { isPart: hasCopies, isFirst: !hasCopies }),
    ...tasks.map((row) => lane(`copy ${row.slot}`, 18, drawTasks, row, { isPart: true })),
  ].filter(Boolean);
}

/** Nodes have a lane unless they are quiet, and clients if the chart has events of theirs. */
function arrangeLanes() {
  const isWanted = (what) => byId("quiet").checked || !quiet.has(what);
  const used = new Set([FAULT_LANE, ...faults.map((fault) => laneOf(fault.place))]);
  let hasArrows = false;
  for (const { place, to, kind } of [...view.shown, ...marked]) {
    if (kind !== "story" || !periods.has(place)) used.add(laneOf(place)).add(to);
    hasArrows ||= Boolean(to);
  }
  const shown = places.filter((place) => used.has(place) || (periods.has(place) && isWanted(place)));
  const height = hasArrows ? clamp(Math.floor(460 / shown.length), 34, 56) : 32;
  const ofPlaces = shown.map((place, index) => {
    const role = roleOf(place);
    const isFirst = rankOf(place) !== rankOf(shown[index - 1] ?? place);
    return { place, role, isFirst, title: machineOf(place), height: rankOf(place) ? height : 44 };
  });
  const above = ofPlaces.filter((lane) => rankOf(lane.place) === 0).length;
  lanes = ofPlaces.toSpliced(above, 0, ...services.filter(isWanted).flatMap(serviceLanes));
  let top = AXIS_PX;
  for (const lane of lanes) {
    if (lane.isFirst) top += 6;
    Object.assign(lane, { top, y: top + Math.round(lane.height * (lane.role ? 0.65 : 0.5)) });
    top += lane.height;
  }
  lanesByPlace = new Map(ofPlaces.map((lane) => [lane.place, lane]));
}

