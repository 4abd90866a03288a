// Times the viewer in a browser, and fails if a median misses its target.
import { execFileSync } from "node:child_process";
import { existsSync } from "node:fs";
import { choose, openBrowser, out, serve } from "./harness.js";

function report(name, times, target = Infinity) {
  const sorted = times.map(Math.round).toSorted((a, b) => a - b);
  const median = sorted[sorted.length >> 1];
  console.log(
    `${name}: median ${median} ms, range ${sorted[0]} to ${sorted.at(-1)}, ${times.length} samples`,
  );
  if (median > target) {
    console.error(`the target is ${target} ms`);
    process.exitCode = 1;
  }
}

/** Runs in the page. Reading a pixel waits until the canvas has been rasterized. */
async function timeSteps(steps) {
  const times = [];
  while (times.length < steps) {
    await new Promise(requestAnimationFrame);
    const start = performance.now();
    document.querySelector("[title='Right arrow']").click();
    do await new Promise((resolve) => setTimeout(resolve));
    while (!document.querySelector("main > .card h2").textContent.startsWith(`Step ${times.length + 1} `));
    document.querySelector("canvas").getContext("2d").getImageData(0, 0, 1, 1);
    times.push(performance.now() - start);
  }
  return times;
}

const trace = `${out}/million.json`;
if (!existsSync(trace))
  execFileSync("go", ["test", "-run", "^$", "-bench", "Open", "-benchtime", "1x", "-save", trace], {
    cwd: "..",
  });
const { browser, page } = await openBrowser();
const server = await serve("arbench");
await page.setViewportSize({ width: 2000, height: 1000 });
await page.goto(`${server.url}#step`);
await choose(page, "Ranks", "64");
await page.getByText("Step 0 of 126").waitFor();
report("step with 64 ranks and 64 chunks", await page.evaluate(timeSteps, 126), 50);
await page.getByRole("slider").fill("40");
await page.screenshot({ path: `${out}/step-64.png` });

const [opened, analyzed] = [[], []];
for (let i = 0; i < 5; i++) {
  await page.getByRole("link", { name: "Run" }).click();
  await page.getByText("Press Run to start").waitFor();
  const start = performance.now();
  await page.locator("input[type=file]").setInputFiles(trace);
  await page.waitForFunction(() =>
    document.querySelector("canvas[aria-label^=Stages]")?.getContext("2d").getImageData(0, 0, 1, 1),
  );
  opened.push(performance.now() - start);
  await page.waitForFunction(() => document.querySelector(".heat"));
  analyzed.push(performance.now() - start);
}
report("open a million spans", opened, 2000);
report("open and analyze them", analyzed);
await Promise.all([browser.close(), server.stop()]);
