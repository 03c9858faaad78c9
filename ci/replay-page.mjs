// The browser's part of `ci/replay-page`: node ci/replay-page.mjs MODULES DIR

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
const shot = (name) => page.screenshot({ path: `${dir}/${name}.png` });

await page.goto(`file://${dir}/failing.html`);
assert.match(await text("h1"), /Failed: .*linearizability/);
// Two that contradict each other, and the write of a value that the first one has read.
assert([2, 3].includes(await page.locator(".history").first().locator(".operation").count()));
assert.match(await text(".operation.wrong"), /linearizable get.*saw itself as leader/s);
await page.evaluate(readFileSync(require.resolve("axe-core/axe.min.js"), "utf8"));
for (const colorScheme of ["light", "dark"]) {
  await page.emulateMedia({ colorScheme });
  await shot(`failing-${colorScheme}`);
  const { violations } = await page.evaluate(() => window.axe.run());
  assert.deepEqual(violations.map((one) => `${one.id} at ${one.nodes[0].target}`), []);
  await page.locator(".operation.wrong").first().click();
}
await page.fill("#filter", "LEADS term");
await frame();
await page.locator("#rows > div").last().click();
assert.match(await text("#detail"), /LEADS term/);
await page.locator("#scrub").press("Home");
assert.match(await text("#state"), /State at 0.000000 s/);

await page.emulateMedia({ colorScheme: "light" });
await page.goto(`file://${dir}/busy.html`);
assert.equal(await text("h1"), "Passed");
assert.equal(await page.locator("#injected").count(), 0);
for (const box of await page.locator("#classes input").all()) await box.check();
const count = parseInt((await text("#count")).replaceAll(",", ""));
assert(count >= 100_000, `${count} events`);
await page.locator("#chart").click({ position: { x: 400, y: 165 } });
assert.match(await text("#detail"), /at \d/i);
await shot("busy");

// Processor time, so that a busy machine does not fail the test.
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
