// The browser's part of `ci/browser/web-ui`: node ci/browser/web-ui.mjs MODULES URL PID DIR
// MODULES has playwright-core and axe-core, PID is the worker w4, and screenshots go to DIR.

import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";

const [modules, url, victim, shots] = process.argv.slice(2);
const require = createRequire(`${modules}/`);
const { chromium } = require("playwright-core");
const axe = readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");

const problems = [];
const check = (is, what) => {
  console.log(`web: ${is ? "ok" : "FAILED"}: ${what}`);
  if (!is) problems.push(what);
};
const seaworthy = (...words) => execFileSync(process.env.SEAWORTHY, words, { encoding: "utf8" });

const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
  args: ["--disable-gpu", "--disable-background-networking"],
});
// The certificate of a manager is signed by the cluster's own CA.
const page = await browser.newPage({ viewport: { width: 1280, height: 860 }, ignoreHTTPSErrors: true });
const secureUrl = url.replace("http:", "https:");
page.setDefaultTimeout(20_000);
page.on("pageerror", (error) => check(false, `script error: ${error.message}`));
// A poll may race with a removal. Any other 404 is a bug, and so is a 403 before the login.
const removed = new Set();
let needsLogin = false;
let isStorageBroken = false;
const remove = (name) => (removed.add(name), seaworthy("service", "rm", name));
const json = async (address) => (await fetch(address)).json();
async function isGone(address) {
  const task = address.match(/\/v1\/tasks\/(\d+)\/logs/)?.[1];
  if (!task) return removed.has(address.match(/(?:\/v1\/services\/|service=)([\w-]+)/)?.[1]);
  const { tasks } = await json(`${url}/v1/tasks`);
  return tasks?.every(({ id, desired }) => id !== Number(task) || desired !== "run");
}
page.on("console", async (message) => {
  const [status, address] = [message.text().match(/status of (\d+)/)?.[1], message.location().url];
  if (status === "409" && isStorageBroken) return;
  const isExpected = status === "403" ? needsLogin : status === "404" && (await isGone(address));
  if (message.type() === "error" && !isExpected) check(false, `console: ${message.text()} ${address}`);
});
page.on("request", (request) => {
  const isOwn = [url, secureUrl].some((own) => request.url().startsWith(own));
  if (!isOwn) check(false, `request to another host: ${request.url()}`);
});

const go = (path) => page.goto(`${url}/#/${path}`);
const see = (text, options) => page.getByText(text, options).first().waitFor(options);
const shot = (name) => page.screenshot({ path: `${shots}/${name}.png` });
const headline = (name) => page.getByRole("heading", { level: 1, name }).waitFor({ timeout: 90_000 });
const click = (name) => page.getByRole("button", { name, exact: true }).click();
const confirmButton = (name) => page.getByRole("dialog").getByRole("button", { name });
const confirm = (name) => click(name).then(() => confirmButton(name).click());

/** Lets axe judge the page as it is, in both colour schemes, and looks at it on a phone. */
async function judge(name) {
  for (const colorScheme of ["light", "dark"]) {
    await page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
    await page.evaluate(axe);
    const { violations } = await page.evaluate(() => window.axe.run());
    const found = violations.map(
      (one) => `${one.id} at ${one.nodes[0].target} (${one.nodes[0].any[0]?.message})`,
    );
    check(
      found.length === 0,
      `${name}, ${colorScheme}: axe finds ${found.join("; ") || "nothing"}`,
    );
    await shot(`${name}-${colorScheme}`);
  }
  await page.setViewportSize({ width: 390, height: 800 });
  await page.waitForTimeout(300);
  const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
  check(overflow <= 0, `${name}: fits on a phone (${overflow} px too wide)`);
  const hidden = await page.$$eval("nav a", (links) =>
    links.filter((one) => one.getBoundingClientRect().right > innerWidth).map((one) => one.textContent),
  );
  if (hidden.length) check(false, `${name}: a phone does not show the links ${hidden}`);
  await shot(`${name}-phone`);
  await page.setViewportSize({ width: 1280, height: 860 });
  await page.emulateMedia({ colorScheme: "light" });
}

process.on("uncaughtException", async (error) => {
  await shot("failed");
  console.error(`web: FAILED: ${error.message}; see ${shots}/failed.png`);
  process.exit(1);
});

// A cluster with work to do. The command has HTML, which must remain text.
const loop = "while true; do echo '<b id=injected>ahoy</b>' $SEAWORTHY_SLOT; sleep 1; done";
await go("");
await see("No services yet");
await judge("empty");
// The command that a newcomer is told to run works as it is.
const hint = (await page.locator(".empty code").first().textContent()).split(" ");
seaworthy(...hint.slice(1));
await see("3/3");
remove("hello");
await see("No services yet");
seaworthy("service", "create", "web", "--replicas", "4", "--", "sh", "-c", loop);
seaworthy("service", "create", "mail", "--replicas", "2", "--", "sleep", "1000");
const nowhere = ["--constraint", "node.labels.gpu==yes"];
seaworthy("service", "create", "images", "--image", "registry.example/images:1", ...nowhere);
await see("service images has 0 of 1 tasks");
await headline("1 service is missing tasks");
check(true, "new services appear without reloading");
await judge("overview");

// Scale, with the plan shown first.
await page.getByRole("link", { name: "web", exact: true }).click();
await see("4/4");
await click("Scale");
await page.getByLabel("Replicas").fill("8");
await see("Starts 4 tasks, stops 0");
await shot("scale");
await click("Scale to 8");
await see("8/8");
check(true, "scaled to 8 after the plan was shown");
await judge("service");

// The output of a task, and its text as text.
await page.getByRole("link", { name: "web.1", exact: true }).click();
await see("<b id=injected>ahoy</b> 1");
check((await page.locator("#injected").count()) === 0, "output with HTML is shown as text");
await judge("task");

// A task that wrote only to stderr shows that.
seaworthy("service", "create", "noisy", "--wait", "--", "sh", "-c", "echo $((6 * 7)) missing >&2; sleep 1000");
await go("services/noisy");
await page.getByRole("link", { name: "noisy.1", exact: true }).click();
await see("42 missing");
remove("noisy");

// The page of a crashing service has its output, and hides the values of its variables.
seaworthy("service", "create", "crash", "-e", "PASSWORD=swordfish", "--", "sh", "-c", "echo $((6 * 8)) lost; exit 3");
await go("services/crash");
await see("48 lost");
check((await page.getByText("swordfish").count()) === 0, "values of variables are hidden");
await judge("crash");
await click("Show environment values");
await see("swordfish");
remove("crash");

// A stack, with its port and its volume.
const blogPort = String(Number(new URL(url).port) + 60);
const blog = { image: "registry.example/blog:1", ports: [`${blogPort}:80`], volumes: ["posts:/posts"], deploy: { replicas: 0 } };
writeFileSync(`${shots}/compose.yaml`, JSON.stringify({ services: { site: blog }, volumes: { posts: {} } }));
seaworthy("apply", "-f", `${shots}/compose.yaml`, "--name", "blog", "--resolve-image", "never");
seaworthy("volume", "create", "blog-posts");
await go("stacks");
const target = await page.getByRole("link", { name: blogPort }).getAttribute("href");
check(target === `http://127.0.0.1:${blogPort}`, `the port of a stack leads to ${target}`);
await page.getByRole("row", { name: /posts.* blog-site/ }).waitFor();
await judge("stacks");
seaworthy("stack", "rm", "blog");

// Daily work on a stack: logs, the size and backup of its volume, restart, stop, start and removal.
const script = "head -c 3M /dev/zero > $$SEAWORTHY_VOLUME_WIKI_PAGES/a; echo up $$$$; echo warned >&2; exec sleep 1000";
const wiki = { "x-process": true, "x-backup": true, command: ["sh", "-c", script], volumes: ["pages:/pages"] };
writeFileSync(`${shots}/compose.yaml`, JSON.stringify({ services: { app: wiki }, volumes: { pages: {} } }));
seaworthy("apply", "-f", `${shots}/compose.yaml`, "--name", "wiki", "--wait");
await page.getByRole("link", { name: "wiki", exact: true }).click();
await see("wiki-app.1 warned");
await page.getByRole("row", { name: /wiki-pages.* 3.0 MiB never/ }).waitFor();
seaworthy("backup", "create", "--storage", `${shots}/backups`, "--without-secrets");
await page.getByRole("row", { name: /wiki-pages.* \d+ s ago/ }).waitFor();
await confirm("Restart");
await page.getByText(/wiki-app.1 up \d+/).nth(1).waitFor();
await judge("stack");
await confirm("Stop");
await see("stopped", { exact: true });
await confirm("Start");

// A second release, what it has changed, and the way back.
const edited = { services: { app: { ...wiki, environment: { THEME: "dark" } } }, volumes: { pages: {} } };
writeFileSync(`${shots}/compose.yaml`, JSON.stringify(edited));
seaworthy("apply", "-f", `${shots}/compose.yaml`, "--name", "wiki", "--wait");
const releases = page.getByRole("list", { name: "Timeline" });
await releases.getByText("Release 2").waitFor();
await releases.getByRole("button", { name: "Changes" }).first().click();
await see("env.THEME");
await see("Restore points need a backup schedule");
check((await page.getByRole("alert").count()) === 0, "a missing backup schedule is no error");
await releases.scrollIntoViewIfNeeded();
await judge("releases");
await click("Roll back to release 1");
await page.getByRole("dialog").getByText("wiki-app").first().waitFor();
await judge("rollback");
await confirmButton("Roll back").click();
await see("rollback to 1");

await go("services/wiki-app");
await see("1/1");
await click("Remove");
await judge("remove");
await page.keyboard.press("Enter");
check(seaworthy("service", "ls").includes("wiki-app"), "Enter alone removes nothing");
removed.add("wiki-app");
await confirm("Remove");
await see("There is no service with this name");

// A finished job, and a console in a container.
const image = seaworthy("image", "push", process.env.BUSYBOX_ARCHIVE, "tools/busybox").trim();
const tools = {
  migrate: { image, command: ["true"], restart: "no" },
  app: { image, command: ["sleep", "1000"], stop_grace_period: "1s" },
};
tools.app.depends_on = { migrate: { condition: "service_completed_successfully" } };
writeFileSync(`${shots}/compose.yaml`, JSON.stringify({ services: tools }));
seaworthy("apply", "-f", `${shots}/compose.yaml`, "--name", "tools", "--wait");
await go("services");
const finished = page.getByRole("row", { name: /tools-migrate.* finished/ });
await finished.waitFor();
check((await finished.locator(".bad").count()) === 0, "a finished job is not red");
await judge("job");

await go("services/tools-app");
await click("Open console");
const screen = page.getByLabel("Console output");
const enter = (line) => page.keyboard.type(`${line}\n`);
await screen.getByText("#").waitFor();
await enter("printf '\\033[32m%s\\033[0m <b id=injected>\\n' $((6 * 7))");
const answer = screen.getByText("42", { exact: true });
check((await answer.evaluate((one) => getComputedStyle(one).color)) === "rgb(127, 214, 138)", "the console has colors");
check((await page.locator("#injected").count()) === 0, "the console shows HTML as text");
await enter("sleep 500");
await page.waitForTimeout(1_000);
await page.keyboard.press("Control+c");
await enter("echo interrupted $?");
await screen.getByText("interrupted 130").waitFor();
await judge("console");
await page.setViewportSize({ width: 390, height: 800 });
await page.waitForTimeout(300);
await enter("stty size");
await screen.getByText(/^24 [2-5]\d\s*$/).waitFor();
await page.setViewportSize({ width: 1280, height: 860 });
await enter("exit 3");
await see("The shell has exited with code 3");
await go("");
for (const name of Object.keys(tools)) removed.add(`tools-${name}`);
seaworthy("stack", "rm", "tools");

// Stop and start, update and roll back.
await go("services/mail");
await confirm("Stop");
await see("stopped", { exact: true });
await page.reload();
await confirm("Start");
await see("2/2");
check(true, "Start restores the replica count");
await click("Update");
const text = page.getByLabel("Specification");
await text.fill((await text.inputValue()).replace('"1000"', '"2000"'));
await see("Starts 2 tasks, stops 2");
await page.getByRole("dialog").getByRole("button", { name: "Update" }).click();
await see("sleep 2000");
await click("Roll back");
await page.getByRole("dialog").getByRole("button", { name: "Roll back" }).click();
await page.locator(".facts").getByText("sleep 1000").waitFor();
check(true, "updated and rolled back");

// Why a task waits.
await go("services/images");
await see("Why tasks are waiting");
await shot("waits");

// An alert leads to the handbook.
await go("alerts");
await see("SeaworthyNoLeader");
await judge("alerts");
await page.locator("li", { hasText: "service images" }).getByText("What to do").click();
await see("seaworthy service explain NAME");
await judge("alert");

// The lag of a topic moves. Only one manager coordinates groups, but all can say it.
seaworthy("topic", "create", "orders", "--partitions", "3");
seaworthy("topic", "produce", "orders", "first");
seaworthy("group", "reset-offsets", "billing", "--topic", "orders", "--to", "start");
await go("topics");
await page.getByRole("row", { name: /orders.* 1 billing/ }).waitFor();
await judge("topics");
await page.getByRole("link", { name: "orders" }).click();
seaworthy("topic", "produce", "orders", "second");
await page.getByRole("row", { name: /billing.* 2$/ }).waitFor();
await judge("topic");
for (const { name, http } of (await json(`${url}/v1/cluster`)).members) {
  const { groups } = await json(`http://${http}/v1/groups?forward=true`);
  const { lag } = await json(`http://${http}/v1/groups/${groups[0].name}?forward=true`);
  check(lag === 2, `${name} knows the lag`);
}

// Connections to a published port.
const port = String(Number(new URL(url).port) + 50);
const server = "require('http').createServer((_, out) => out.end('1')).listen(process.env.PORT)";
seaworthy("service", "create", "shop", "-p", port, "--wait", "--", process.execPath, "-e", server);
await go("services/shop");
const calling = setInterval(() => json(`http://127.0.0.2:${port}`).catch(() => {}), 500);
await see(/→ shop\.1/);
await page.getByRole("row", { name: /outside → shop [1-9]\d* 0$/ }).waitFor();

// Calls between services. One of them goes to a port that `stock` does not have.
const calls = `setInterval(() => {
  for (const [name, address] of Object.entries(process.env))
    if (name.startsWith('SEAWORTHY_ADDRESS_')) fetch('http://' + address, { method: 'HEAD' }).catch(() => {});
}, 1000)`;
// Not on the worker that dies: its counts would be lost.
const node = ["--constraint", "node.name!=w4", "--wait", "--", process.execPath, "-e"];
seaworthy("service", "create", "stock", "-p", String(Number(port) + 1), ...node, server);
seaworthy("service", "create", "report", "--upstream", `shop:${port}`, "--upstream", "stock:81", ...node, calls);
await page.getByRole("row", { name: /report → shop [1-9]\d* 0$/ }).waitFor();
for (const hasText of [/CPU \d/, /Memory [1-9]\d* MiB/, /Requests [\d.]*[1-9]/, "Errors 0/s"])
  await page.locator("figure", { hasText, has: page.locator("path[d*=L]") }).waitFor({ timeout: 40_000 });
await page.reload();
await page.locator("figure path[d*=L]").first().waitFor({ state: "attached", timeout: 4_000 });
check(true, "the charts of a service have lines as soon as its page opens");
await judge("traffic");
await go("services");
await page.getByRole("row", { name: /report → stock [1-9]\d* [1-9]\d*$/ }).waitFor();
await judge("services");
clearInterval(calling);
check(/^report +shop +[1-9]\d* +0$/m.test(seaworthy("service", "traffic")), "page and command show who calls whom");

// Drain a worker.
await go("nodes/w1");
await click("Drain");
await page.getByRole("dialog").getByText("These tasks are replaced").waitFor();
await page.getByRole("dialog").getByRole("button", { name: "Drain" }).click();
await headline("drained");
await click("Activate");
await page.getByRole("dialog").getByRole("button", { name: "Activate" }).click();
await see("ready", { exact: true });
check(true, "drained and activated w1");

// A worker dies.
process.kill(Number(victim), "SIGKILL");
await go("");
await see(/worker w4 is down \(for/, { timeout: 90_000 });
await see("worker w4 marked down");
await see("report → shop");
await see("Counts are incomplete", { state: "hidden" });
check(true, "the page says that w4 is down, without reloading");
await page.mouse.move(0, 0);
await shot("worker-down");
await page.getByRole("link", { name: "web", exact: true }).click();
await page.locator(".facts").getByText("8/8").waitFor();
check(true, "its tasks run elsewhere");
for (const name of ["report", "stock", "shop"]) remove(name);

// With the keyboard only: digits choose pages, `/` the filter, arrows the row.
await page.keyboard.press("5");
await page.getByRole("heading", { name: "Nodes", exact: true }).waitFor();
await page.keyboard.press("/");
await page.keyboard.type("w2");
await page.keyboard.press("Tab");
await page.keyboard.press("Enter");
await headline("w2");
check(true, "keys lead to the page of w2");
await page.locator("figure", { hasText: /Disk \(.*\) [1-9]/ }).waitFor();
await judge("node");
await go("nodes");
await page.getByRole("row", { name: /w2.* \d+ % \d+ % \d+ %/ }).waitFor();
await judge("nodes");
await go("events");
await judge("events");
await go("what-if/w2");
await see("Quorum kept");
await judge("what-if");

// Restore points. The service keeps one note in a volume, and does not stop while `hold` exists.
const hold = `${process.env.WORK_DIR}/hold`;
const storage = `${process.env.WORK_DIR}/storage`;
const notesServer = `
  const fs = require("fs");
  const file = process.env.SEAWORTHY_VOLUME_NOTES_DATA + "/note";
  require("http").createServer((request, response) => {
    if (request.method === "PUT") fs.writeFileSync(file, request.url.slice(1));
    response.end(fs.existsSync(file) ? fs.readFileSync(file) : "");
  }).listen(process.env.PORT);
  process.on("SIGTERM", () => setInterval(() => fs.existsSync("${hold}") || process.exit(), 50));
`;
const notesPort = Number(new URL(url).port) + 70;
const notesUrl = `http://127.0.0.2:${notesPort}`;
const writeNote = (note) => fetch(`${notesUrl}/${note}`, { method: "PUT" });

function applyNotes(environment) {
  const app = {
    "x-process": true,
    command: [process.execPath, "-e", notesServer],
    environment,
    ports: [`${notesPort}:${notesPort}`],
    volumes: ["data:/data"],
    stop_grace_period: "60s",
  };
  const compose = { services: { app }, volumes: { data: {} } };
  writeFileSync(`${shots}/compose.yaml`, JSON.stringify(compose));
  seaworthy("apply", "-f", `${shots}/compose.yaml`, "--name", "notes", "--wait");
}

/** Waits until the service runs, and has this note. */
async function checkNote(expected, what) {
  const read = async () => (await fetch(notesUrl, { signal: AbortSignal.timeout(2_000) })).text();
  const deadline = Date.now() + 30_000;
  let note;
  while (note !== expected && Date.now() < deadline) {
    await page.waitForTimeout(200);
    note = await read().catch((error) => error.message);
  }
  check(note === expected, `${what}: the note is "${note}"`);
}

applyNotes({});
await checkNote("", "a new volume is empty");
await writeNote("good");
mkdirSync(storage);
seaworthy("backup", "key");
seaworthy("backup", "schedule", "set", "--storage", storage);

const timeline = page.getByRole("list", { name: "Timeline" });
const restoreStatus = page.getByRole("status", { name: "Restore" });
const inDialog = (text) => page.getByRole("dialog").getByText(text).first().waitFor();
const currentRelease = (number) =>
  timeline.getByRole("listitem").filter({ hasText: `Release ${number}current` }).waitFor();

await go("stacks/notes");
await timeline.getByText("periodic").waitFor();
await confirm("Take a point");
const manual = timeline.getByRole("listitem").filter({ hasText: "manual" });
const pointId = (await manual.textContent()).match(/Point (\d+)/)[1];

// The point before a release is younger than the release, but belongs below it.
await writeNote("bad");
applyNotes({ THEME: "dark" });
await timeline.getByText("before release 2").waitFor();
const order = (await timeline.getByRole("listitem").allTextContents()).join("\n");
check(
  /^Release 2.*\n.*before release 2.*\n.*manual.*\n.*periodic.*\nRelease 1/.test(order),
  "the timeline has releases and points, newest first",
);

// An aborted restore changes nothing.
writeFileSync(hold, "");
await click(`Restore point ${pointId}`);
await inDialog("volume notes-data loses all later writes");
await inDialog("Down during the restore: notes-app");
await inDialog("env.THEME");
await judge("restore");
await confirmButton("Restore").click();
await restoreStatus.getByText("saving the present").waitFor();
await judge("restoring");
await confirm("Abort");
await restoreStatus.getByText("No data was changed").waitFor();
rmSync(hold);
await checkNote("bad", "an aborted restore leaves the data");

// A restore brings the data back, and can be undone.
await click(`Restore point ${pointId}`);
await confirmButton("Restore").click();
await restoreStatus.getByText("succeeded").waitFor();
await timeline.getByText(`restore of point ${pointId}`).waitFor();
await checkNote("good", "a restore brings the data back");
await currentRelease(3);
await judge("timeline");
await click("Undo");
await confirmButton("Restore").click();
await checkNote("bad", "the restore is undone");
await currentRelease(4);

// Hundreds of periodic points take one row, and the list is not polled.
let listings = 0;
const pointsRoute = /\/points\?/;
await page.route(pointsRoute, async (route) => {
  listings += 1;
  const { points } = await (await route.fetch()).json();
  const periodic = Array.from({ length: 300 }, (_, at) => ({
    ...points.at(-1),
    id: 1_000_000 + at,
    time_ms: Date.now() + at,
    reason: "periodic",
    is_partial: at === 299,
    lacks: ["host path /srv/files"],
  }));
  await route.fulfill({ json: { points: [...points, ...periodic] } });
});
await page.reload();
await timeline.getByText("300 periodic points").waitFor();
check((await timeline.getByRole("listitem").count()) < 15, "periodic points are collapsed");
await page.waitForTimeout(5_000);
check(listings === 1, `the points were listed ${listings} time(s) in 5 s`);
await click("Points");
await timeline.getByText("Not in this point: host path /srv/files").first().waitFor();
await shot("periodic-points");
await page.unroute(pointsRoute);

// Storage that cannot be read is an error, unlike a missing schedule.
isStorageBroken = true;
renameSync(storage, `${storage}.away`);
writeFileSync(storage, "");
await click("Reload points");
await page.getByRole("alert").waitFor();
rmSync(storage);
renameSync(`${storage}.away`, storage);
await click("Reload points");
await page.getByRole("alert").waitFor({ state: "hidden" });
isStorageBroken = false;
check(true, "unreadable storage is reported until it is back");

// A large cluster. A second tab gets copies of a real worker and a real task, and the tasks change.
const large = await browser.newPage({ viewport: { width: 1280, height: 860 } });
large.setDefaultTimeout(60_000);
const worker = (await json(`${url}/v1/nodes`)).nodes.find((one) => one.name === "w2");
const task = (await json(`${url}/v1/tasks`)).tasks.find((one) => one.state === "running");
await large.addInitScript(([worker, task]) => {
  const real = fetch;
  const many = (length, make) => Array.from({ length }, (_, id) => make(id));
  const nodes = many(1_000, (id) => ({ ...worker, id, name: `w${id}` }));
  const put = (id) => `event: put\ndata: ${JSON.stringify({ ...task, id, slot: id, node_id: id % 1_000 })}\n\n`;
  const start = (stream) => {
    const send = (text) => stream.enqueue(new TextEncoder().encode(text));
    send(`${many(10_000, put).join("")}event: progress\ndata: {}\n\n`);
    setInterval(() => send(many(20, put).join("")), 200);
  };
  window.fetch = async (path, options) => {
    if (path.startsWith("/v1/nodes?")) return Response.json({ nodes });
    if (path.startsWith("/v1/watch/tasks")) return new Response(new ReadableStream({ start }));
    return real(path, options);
  };
}, [worker, task]);
// CPU time, so that a busy machine does not fail the test.
const session = await large.context().newCDPSession(large);
await session.send("Performance.enable", { timeDomain: "threadTicks" });
const used = async () =>
  (await session.send("Performance.getMetrics")).metrics.find((one) => one.name === "TaskDuration").value;
for (const [path, last] of [["", "[title^=w999]"], ["tasks", "[aria-rowcount='10001']"]]) {
  await large.goto(`${url}/#/${path}`);
  await large.locator(last).waitFor();
  await large.screenshot({ path: `${shots}/large-${path || "overview"}.png` });
  const before = await used();
  await large.evaluate(async () => {
    for (let frame = 0; frame < 100; frame++) await new Promise(requestAnimationFrame).then(() => scrollBy(0, 40));
  });
  const frameMs = 10 * ((await used()) - before);
  check(frameMs < 16, `1,000 workers, 10,000 tasks: scrolling #/${path} takes ${frameMs.toFixed(1)} ms a frame`);
}
await large.close();

// Login.
needsLogin = true;
const key = seaworthy("api-key", "create", "ann", "--all").match(/swk-\S+/)[0];
seaworthy("cluster", "auth", "warn");
for (let tries = 60; ; tries--) {
  try {
    seaworthy("cluster", "auth", "required");
    break;
  } catch (error) {
    // The nodes get their certificates first.
    if (tries === 0 || !String(error).includes("no certificate yet")) throw error;
    await new Promise((resolve) => setTimeout(resolve, 1000));
  }
}
await see("API key");
// With a real key, over HTTPS.
const secure = await page.goto(`${secureUrl}/`);
const { protocol } = (await secure.securityDetails()) ?? {};
check(protocol?.startsWith("TLS"), `the login page comes over ${protocol}`);
await see("API key");
await judge("login");
await page.getByLabel("API key").fill("swk-wrong");
await click("Log in");
await page.getByRole("alert").waitFor();
await page.getByLabel("API key").fill(key);
await click("Log in");
await see("Log out");
await page.getByRole("link", { name: "Services" }).first().click();
await see("registry.example/images:1");
process.env.SEAWORTHY_API_KEY = key;
seaworthy("service", "create", "later", "--", "sleep", "1001");
await see("sleep 1001");
check(true, "the page is live over HTTPS");
const kept = await page.evaluate(() =>
  [localStorage.length, document.cookie, location.href].join(" "),
);
check(kept === `0  ${secureUrl}/#/services`, "the key is in no cookie, address or lasting storage");
await click("Log out");
await page.getByLabel("API key").waitFor();
check(true, "login and logout over HTTPS");
await page.getByLabel("API key").fill(seaworthy("api-key", "create", "bob", "--grant", "read").match(/swk-\S+/)[0]);
await click("Log in");
await page.getByRole("link", { name: "later", exact: true }).click();
await click("Stop");
await page.getByRole("dialog").getByText("operate").waitFor();
check(await confirmButton("Stop").isDisabled(), "a reader cannot stop a service, and learns why");
await page.goto(`${secureUrl}/#/stacks/notes`);
for (const [button, verb] of [[`Restore point ${pointId}`, "Restore"], ["Take a point", "Take"]]) {
  await click(button);
  await inDialog("operate");
  check(await confirmButton(verb).isDisabled(), `a reader cannot use "${button}", and learns why`);
  await page.keyboard.press("Escape");
}

await browser.close();
console.log(problems.length ? `web: FAILED:\n${problems.join("\n")}` : "web: everything works");
process.exit(problems.length ? 1 : 0);
