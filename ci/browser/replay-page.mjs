// The browser's part of `ci/browser/replay-page`: node ci/browser/replay-page.mjs MODULES DIR

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";

const [modules, dir] = process.argv.slice(2);
const require = createRequire(`${modules}/`);
const browser = await require("playwright-core").chromium.launch({
  executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
  args: ["--disable-gpu", "--disable-background-networking"],
});
const page = await browser.newPage({ viewport: { width: 1400, height: 1300 } });
page.setDefaultTimeout(90_000);
page.on("pageerror", assert.ifError);
page.on("request", (request) => assert.match(request.url(), /^file:.*html$/));
const frame = () => page.evaluate(() => new Promise(requestAnimationFrame));
const text = (selector) => frame().then(() => page.locator(selector).first().innerText());
const shot = (name) => frame().then(() => page.screenshot({ path: `${dir}/${name}.png` }));

/** Checks the page as it is now, on a phone and in both schemes, and takes screenshots. */
async function inspect(name, height = 1300) {
  assert.doesNotMatch(await text("main"), /undefined|NaN|\[object/);
  await page.setViewportSize({ width: 390, height: 1300 });
  await shot(`${name}-phone`);
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390, `${name} is too wide`);
  await page.setViewportSize({ width: 1300, height });
  await page.evaluate(readFileSync(require.resolve("axe-core/axe.min.js"), "utf8"));
  for (const colorScheme of ["dark", "light"]) {
    await page.emulateMedia({ colorScheme });
    await shot(`${name}-${colorScheme}`);
    const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ["violations"] }));
    assert.deepEqual(violations.map((one) => `${name}: ${one.id} at ${one.nodes[0].target}`), []);
  }
}

await page.goto(`file://${dir}/rehearsal.html`);
assert.match(await text("h1"), /^One failure can take down web, .* and the ingress, and lose data of db/);
assert.match(await text("#advice"), /search run on more machines/);
await inspect("rehearsal", Math.ceil((await page.locator(".notes").boundingBox()).y) + 24);
await page.getByRole("button", { name: "A machine loses power" }).click();
assert.equal(await page.locator("#matrix .part").count(), 3);
await page.locator("#matrix .part .until_repaired").first().press("Enter");
assert.match(await text("#detail"), /Downtime.*Its only replica.*--replay \d/s);
await inspect("rehearsal-detail", 800);

await page.goto(`file://${dir}/large.html`);
assert.match(await text("#findings"), /limit of 5 s for db is exceeded/);
assert.match(await text("#data-at-risk"), /Volume large-rows/);
await inspect("large");
await page.check("#all-columns");
assert.equal(await page.locator("#matrix thead th").count(), 41);

await page.goto(`file://${dir}/worst.html`);
assert.match(await text("#story"), /shop-web: [^\n]*\d+ requests failed/);
await inspect("worst");

await page.goto(`file://${dir}/rack-loss.html`);
assert.match(await text("#story"), /lost power.*marked down.*web: degraded[^\n]*4 of 6\), no request failed/s);
await inspect("rack-loss", 1200);
const chartHeight = () => frame().then(() => page.locator("#chart").evaluate((chart) => chart.height));
const withTasks = await chartHeight();
await page.selectOption("#tasks", "");
assert((await chartHeight()) < withTasks);

await page.goto(`file://${dir}/failing.html`);
assert.match(await text("h1"), /Failed: .*linearizability/);
// Two that contradict each other, and the write of a value that the first one has read.
assert([2, 3].includes(await page.locator(".history").first().locator(".operation").count()));
assert.match(await text(".operation.wrong"), /linearizable get.*saw itself as leader/s);
assert.match(await text("#rise"), /From [\d.]+ s on, every branch fails/);
assert(!(await page.getByLabel("heartbeats").isChecked()));
// The picture must show all lanes: the clients that contradict each other may be the last ones.
const lanesEnd = await page.locator("#chart").evaluate((chart) => chart.getBoundingClientRect().bottom + scrollY);
await inspect("failing", Math.ceil(lanesEnd) + 4);
await page.locator(".operation.wrong").first().click();
assert.match(await text("#detail"), /linearizable get/);
await page.fill("#filter", "LEADS term");
await frame();
await page.locator("#rows > div").last().click();
assert.match(await text("#detail"), /LEADS term/);
await page.locator("#scrub").press("Home");
assert.match(await text("#state"), /State at 0.000000 s/);

await page.goto(`file://${dir}/busy.html`);
assert.match(await text("#about"), /passed all checks/);
assert.equal(await page.locator("#injected").count(), 0);
for (const box of await page.locator("#classes input").all()) await box.check();
const count = parseInt((await text("#count")).replaceAll(",", ""));
assert(count >= 100_000, `${count} events`);
await page.locator("#chart").click({ position: { x: 400, y: 165 } });
assert.match(await text("#detail"), /at \d/i);
await shot("busy");

// CPU time, so that a busy machine does not fail the test.
const session = await page.context().newCDPSession(page);
await session.send("Performance.enable", { timeDomain: "threadTicks" });
const used = async () =>
  (await session.send("Performance.getMetrics")).metrics.find((one) => one.name === "TaskDuration").value;
const before = await used();
for (let step = 0; step < 10; step++) await page.keyboard.press("ArrowRight").then(frame);
const frameMs = Math.round(((await used()) - before) * 100);
console.log(`replay-page: a step with all ${count} events in view takes ${frameMs} ms`);
assert(frameMs < 150);
await browser.close();
console.log("replay-page: everything works");
