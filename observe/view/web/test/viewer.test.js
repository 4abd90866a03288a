import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import { mkdirSync, readdirSync, readFileSync, rmSync, truncateSync, writeFileSync } from "node:fs";
import { after, afterEach, test } from "node:test";
import { choose, openBrowser, out, serve, startJob } from "./harness.js";

// The tests share one page and one server, and run in order.
const { browser, page } = await openBrowser();
const server = await serve("arbench");
after(() => Promise.all([browser.close(), server.stop()]));

const problems = [];
page.on("console", (m) => m.type() === "error" && problems.push(m.text()));
page.on("pageerror", (e) => problems.push(e.stack));
page.on("request", (r) => /^(http:\/\/127\.0\.0\.1:|file:|data:)/.test(r.url()) || problems.push(r.url()));
afterEach(() => assert.deepEqual(problems.splice(0), []));

const see = (text) => page.getByText(text).filter({ visible: true }).first().waitFor();
const click = (name) => page.getByRole("button", { name, exact: true }).click();
const upload = (files) => page.locator("input[type=file]").setInputFiles(files);
const canvas = page.locator("canvas").first();
const stages = page.getByRole("img", { name: "Stages by rank over time" });
const slider = page.getByRole("slider", { name: "Step", exact: true });
const openTab = (name) => page.locator(`nav a[href="#${name}"]`).click();
const tabs = () => page.locator("nav a").evaluateAll((links) => links.map((a) => a.hash.slice(1)));
const selectedOperation = () => page.getByLabel("Operation").evaluate((s) => s.selectedOptions[0]?.text);
const arbench = (args, env) =>
  execFileSync(`${out}/arbench`, args.split(" "), { cwd: out, env: { ...process.env, ...env } });

const field = (name) => page.getByRole("combobox", { name, exact: true });
const optionsOf = (name) => field(name).locator("option").allTextContents();
const valueOf = (name) => field(name).locator(":checked").textContent();
const readJSON = (name) => JSON.parse(readFileSync(`${out}/${name}`, "utf8"));

/** Runs a command whose exit status does not matter, and returns its output. */
const outputOf = (command, args, env) =>
  spawnSync(`${out}/${command}`, args.split(" "), {
    cwd: out,
    env: { ...process.env, ...env },
    encoding: "utf8",
  }).stdout;

/** Exports the page of a view command, and opens it. */
async function openExport(command, args) {
  execFileSync(`${out}/${command}`, ["view", ...args.split(" "), "--export", "export.html"], { cwd: out });
  await page.goto("about:blank");
  await page.goto(`file://${out}/export.html`);
  await page.waitForURL(/#/);
}

const exportedResource = (path) =>
  page.evaluate(
    (key) => JSON.parse(atob(JSON.parse(document.getElementById("resources").textContent)[key].data)),
    path,
  );

/** Returns the texts of the cells in each row of the results. */
const resultRows = () =>
  page
    .locator(".list tr:has(td)")
    .evaluateAll((rows) => rows.map((row) => [...row.cells].map((c) => c.textContent)));

const units = { "GB/s": 1, ns: 1e-9, µs: 1e-6, ms: 1e-3, s: 1, min: 60, h: 3600, d: 86400 };

/** Checks that the first figure in text is want, rounded to some digits. Times are in seconds. */
function assertFigure(text, want, digits, what) {
  const [, number, unit] = text.match(/([\d.e+-]+) (GB\/s|min|[nµm]?s|h|d)\b/) ?? [];
  const error = Math.abs(number * units[unit] - want);
  assert.ok(error <= 0.51 * want * 10 ** (1 - digits), `${what}: the page shows "${text}", want ${want}`);
}

/** Checks that the table has exactly the given rows of arbench's file, in their order. */
async function assertResults(results) {
  const rows = await resultRows();
  const halves = results.flatMap((r) => [
    { ...r, ...r.out_of_place, buffers: "out-of-place" },
    { ...r, ...r.in_place, buffers: "in-place" },
  ]);
  assert.equal(rows.length, halves.length, rows.join("\n"));

  halves.forEach((want, i) => {
    const [, buffers, size, time, algorithm, bus, wrong] = rows[i];
    const what = `${want.collective}, ${want.buffers}`;
    const [amount, unit] = size.replaceAll(",", "").split(" ");
    assert.equal(buffers, want.buffers, what);
    assert.equal(amount * 1024 ** ["B", "KiB", "MiB", "GiB"].indexOf(unit), want.size, what);
    assert.equal(wrong, String(want.nwrong ?? "–"), what);
    assertFigure(time, want.time / 1e6, 4, what);
    for (const [text, bandwidth] of [
      [algorithm, want.alg_bw],
      [bus, want.bus_bw],
    ]) {
      if (bandwidth === null) assert.equal(text, "–", what);
      else assertFigure(text, bandwidth, 4, what);
    }
  });
}

async function press(key) {
  await page.evaluate(() => document.activeElement.blur());
  await page.keyboard.press(key);
}

/** Waits for all requests, and for the frames that a resize takes. */
async function settle() {
  await page.waitForFunction(() => !document.querySelector("[aria-busy]"));
  for (let i = 0; i < 3; i++) await page.evaluate(() => new Promise(requestAnimationFrame));
}

/** Returns a hash of the first canvas, which must show data in the first color of the palette. */
async function picture({ mayBeBlank = false } = {}) {
  await settle();
  const { image, drawn } = await canvas.evaluate((c) => ({
    image: c.toDataURL(),
    drawn: new Uint32Array(c.getContext("2d").getImageData(0, 0, c.width, c.height).data.buffer).includes(
      0xffef8d5b,
    ),
  }));
  assert.ok(drawn || mayBeBlank, "the canvas shows no data");
  return createHash("sha256").update(image).digest("hex");
}

// Keeps the texts of the latest drawing on each canvas, which begins by setting the scale. It also counts
// the dashed arrows.
await page.addInitScript(() => {
  const { fillText, scale, stroke } = CanvasRenderingContext2D.prototype;
  CanvasRenderingContext2D.prototype.scale = function (...args) {
    this.canvas.captions = [];
    this.canvas.inks = [];
    this.canvas.arrows = 0;
    scale.apply(this, args);
  };
  CanvasRenderingContext2D.prototype.stroke = function (...args) {
    if (this.getLineDash().length > 0) this.canvas.arrows++;
    stroke.apply(this, args);
  };
  CanvasRenderingContext2D.prototype.fillText = function (text, ...args) {
    this.canvas.captions?.push(text);
    this.canvas.inks?.push({ text, color: this.fillStyle, x: args[0], y: args[1] });
    fillText.call(this, text, ...args);
  };
});

/** Returns the texts that a canvas shows. */
async function captions(locator) {
  await locator.waitFor();
  await settle();
  return locator.evaluate((c) => c.captions);
}

/** Saves the page in the dark theme at 2,000 pixels and in the light theme at 1,000. */
async function screenshots(name) {
  for (const width of [2000, 1000]) {
    await press("t");
    await page.setViewportSize({ width, height: 700 });
    await settle();
    await page.screenshot({ path: `${out}/${name}-${width}.png`, fullPage: true });
    assert.ok(
      await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth),
      "the page overflows",
    );
  }
}

test("rejects requests without the token or from another origin", async () => {
  const status = async (url, headers) => (await page.request.get(url, { headers })).status();
  assert.equal(await status(server.url), 200);
  assert.equal(await status(new URL(server.url).origin), 403);
  assert.equal(await status(server.url, { Origin: "http://example.com" }), 403);
});

test("offers only the algorithms that the transport can run", async () => {
  await page.goto(server.url);
  await see("Press Run");
  assert.ok(!(await optionsOf("Algorithm")).includes("direct"));

  await choose(page, "Transport", "shm");
  await choose(page, "Algorithm", "direct");
  await choose(page, "Transport", "tcp");
  assert.equal(await valueOf("Algorithm"), "auto");
  await page.goto("about:blank");
});

test("offers only the algorithms that arbench accepts for a collective", async () => {
  await page.goto(server.url);
  await choose(page, "Transport", "shm");
  await choose(page, "Collective", "alltoall");
  await choose(page, "Algorithm", "bruck");
  await choose(page, "Collective", "allgather");

  const { stderr } = spawnSync(`${out}/arbench`, ["-C", "allgather", "-a", "bruck"], { encoding: "utf8" });
  const accepted = stderr.match(/available: (.*)/)[1].split(", ");
  for (const name of await optionsOf("Algorithm")) assert.ok(accepted.includes(name), name);
  assert.equal(await valueOf("Algorithm"), "auto");
  await page.goto("about:blank");
});

test("offers only the sizes that the ranks can run", async () => {
  await page.goto(server.url);
  await choose(page, "Size", "256 MiB");
  for (const [ranks, largest] of Object.entries({ 4: "256 MiB", 8: "128 MiB", 9: "64 MiB", 64: "16 MiB" })) {
    await choose(page, "Ranks", ranks);
    assert.equal((await optionsOf("Size")).at(-1), largest);
    assert.equal(await valueOf("Size"), largest);
  }
  await page.goto("about:blank");
});

test("cancels and verifies runs", async () => {
  await page.goto(server.url);
  await see("Press Run");
  assert.deepEqual(await tabs(), ["run", "step"]);
  await choose(page, "Size", "256 MiB");
  await click("Run");
  await page.waitForFunction(() => {
    const started = document.querySelector("pre") !== null;
    if (started) document.querySelector(".primary + button").click(); // at once, so that the run is still going
    return started;
  });
  await see("The run was canceled.");
  await choose(page, "Size", "4 MiB");
  await page.getByRole("button", { name: "Run", exact: true }).dblclick();
  await see("Verified");
  assert.deepEqual(await tabs(), ["run", "timeline", "step", "results"]);
  await screenshots("run");
});

test("stepping back restores every state", async () => {
  await press("3");
  await see("The plan that ran: ring");
  const states = [];
  for (let step = 0; step <= 6; step++) {
    await see(`Step ${step} of 6`);
    states.push(await picture());
    await press("ArrowRight");
  }
  assert.equal(new Set(states).size, 7);
  await see("16 result chunks complete");
  for (const state of states.toReversed()) {
    assert.equal(await picture(), state);
    await click("Back");
  }
  await slider.fill("5");
  await click("Play");
  await see("Step 6 of 6");
  await slider.fill("3");
  await canvas.hover({ position: { x: 100, y: 40 } });
  await see("Inputs: 0–3 (result)");
  await screenshots("step");
});

test("the step and the timeline share a cursor", async () => {
  const { width } = await stages.boundingBox();
  await stages.click({ position: { x: width - 1, y: 40 } });
  await see("Step 6 of 6");

  await openTab("timeline");
  await see("Sensitivity");
  await stages.click({ position: { x: 1, y: 40 } });
  await openTab("step");
  await see("Step 0 of 6");

  await click("Other algorithms…");
  await choose(page, "Algorithm", "recursive-doubling");
  await see("Step 0 of 2");
  await click("The plan that ran");
  await see("Step 0 of 6");
});

test("shows and zooms the timeline", async () => {
  await press("2");
  await see("Sensitivity");
  assert.match(await selectedOperation(), /allreduce ring, 4 MiB/);
  assert.ok((await page.locator(".heat td[title]").count()) > 0);
  assert.equal(await page.getByText("The share beside a row").count(), 0, "a run has no shares");
  const whole = await picture();
  await press("+");
  assert.notEqual(await picture({ mayBeBlank: true }), whole);
  await press("0");
  assert.equal(await picture(), whole);
  await screenshots("timeline");

  // The job has many operations, so one of a few clicks hits another collective that the run has kept.
  const first = await selectedOperation();
  const { width } = await canvas.boundingBox();
  for (let x = width - 1; [first, undefined].includes(await selectedOperation()); x -= 6) {
    assert.ok(x > 0, "no click selects a collective");
    await canvas.click({ position: { x, y: 45 } });
  }
});

test("opens results and traces", async () => {
  rmSync(`${out}/trace`, { recursive: true, force: true });
  arbench("-np 3 -t shm -e 4M -n 3 --repeats 0 -J shm.json", { RINGO_TRACE_DIR: `${out}/trace` });
  await upload([`${out}/shm.json`, "../testdata/vs.json"]);
  for (const label of ["Run 1: ring, 4 ranks", "shm.json: auto, 3 ranks", /vs.json: open ?mpi/i])
    await see(label);
  await picture();

  // The factor of an AllReduce on four ranks is 1.5.
  const cells = await page.getByRole("row", { name: "Run 1" }).first().getByRole("cell").allTextContents();
  assert.ok(Math.abs(parseFloat(cells[5]) / parseFloat(cells[4]) - 1.5) < 0.03, cells.join());
  await screenshots("results");
  await upload(readdirSync(`${out}/trace`).map((name) => `${out}/trace/${name}`));
  await see("3 of 3 ranks, shm");
  await see("Sensitivity");
});

test("shows the latest run in a directory, without its truncated file", async () => {
  const env = { RINGO_TRACE_DIR: `${out}/reused`, RINGO_JOB: "fixed" };
  const files = () => readdirSync(env.RINGO_TRACE_DIR).map((name) => `${env.RINGO_TRACE_DIR}/${name}`);
  rmSync(env.RINGO_TRACE_DIR, { recursive: true, force: true });
  arbench("-np 2 -t shm -b 1M -e 1M -n 3 --repeats 0", env);
  const earlier = files();
  arbench("-np 3 -t shm -b 1M -e 1M -n 3 --repeats 0", env);
  truncateSync(
    files().find((file) => !earlier.includes(file)),
    100,
  );

  await upload(files());
  await see("2 of 3 ranks, shm");
  await see("Ignored 2 records of earlier runs");
  await see(/Ignored an unreadable file.*rank0.ringo.json/);
});

test("keeps files that have the same name", async () => {
  for (const [dir, ranks] of Object.entries({ a: 3, b: 4 })) {
    mkdirSync(`${out}/${dir}`, { recursive: true });
    arbench(`-np ${ranks} -C allgather -b 1M -e 1M -n 1 -w 0 --repeats 0 -J ${dir}/result.json`);
    await upload(`${out}/${dir}/result.json`);
    await see(new RegExp(`result.json.*: auto, ${ranks} ranks`));
  }
  await see("result.json: auto, 3 ranks");
  await see("result.json (2): auto, 4 ranks");

  // Three ranks cannot divide 1 MiB. Both runs are in one table, each with its own size.
  assert.deepEqual(await optionsOf("Size"), ["1,048,572 B", "1 MiB"]);
  await assertResults(["b", "a"].flatMap((dir) => readJSON(`${dir}/result.json`).results));
  await screenshots("sizes");
});

test("reports a malformed file, and opens those that were chosen with it", async () => {
  const logged = page.waitForEvent("console");
  const good = readFileSync(`${out}/a/result.json`);
  const contents = { "before.json": good, "bad.json": Buffer.from('{"group":'), "<b>after.json": good };
  await upload(
    Object.entries(contents).map(([name, buffer]) => ({ name, mimeType: "application/json", buffer })),
  );
  await see("bad.json is neither a trace");
  await see("before.json: auto, 3 ranks");
  await see("<b>after.json: auto, 3 ranks");
  await logged;
  assert.match(problems.pop(), /status of 400/);
});

test("an error can be closed, and goes with the next action", async () => {
  await page.goto("about:blank");
  await page.goto(`${server.url}#run`);
  await choose(page, "Size", "1 KiB");
  arbench("-np 2 -b 1K -e 1K -n 1 -w 0 --repeats 0 -J good.json");
  writeFileSync(`${out}/empty.json`, "");

  for (const [files, action] of [
    [["empty.json"], () => click("Close")],
    [["empty.json"], () => click("Run").then(() => see("Verified"))],
    [["empty.json"], () => openTab("step")],
    [["empty.json", "good.json"], () => openTab("step")],
  ]) {
    await upload(files.map((name) => `${out}/${name}`));
    await settle();
    await see("empty.json is empty");
    await action();
    await page.getByRole("alert").waitFor({ state: "detached" });
    assert.match(problems.pop(), /status of 400/);
  }
});

test("an exported file needs no server", async () => {
  assert.deepEqual(await server.stop(), [0, null]);
  arbench("view --export run.html");
  await page.goto(`file://${out}/run.html`);
  for (const [key, text] of Object.entries({
    1: "Sensitivity",
    2: "Step 0 of 6",
    3: "Bus bandwidth",
  })) {
    await page.waitForURL(/#/);
    await press(key);
    await see(text);
    await picture();
  }
});

test("shows arbench's figures for every operation", async () => {
  // The help lists the operations, so that a new one is tested too.
  const help = outputOf("arbench", "-h").replaceAll(/\s+/g, " ");
  const [, plain, scenarios] = help.match(
    /operations: (.*?), or all of these; and scenarios: ([\w-]+(?:, [\w-]+)*)/,
  );
  const operations = `${plain}, ${scenarios}`.split(", ");
  arbench(`-np 4 -C ${operations.join()} -b 64K -e 64K -n 1 -w 0 --repeats 0 -J all.json`);
  const { results } = readJSON("all.json");

  await openExport("arbench", "all.json");
  assert.deepEqual(await optionsOf("Collective"), operations);
  await see(/no in-place variant of .*alltoall.*pingpong/);
  for (const operation of operations) {
    await choose(page, "Collective", operation);
    await settle();
    await assertResults(results.filter((r) => r.collective === operation));
  }
});

test("shows every cycle, and tells close sizes apart", async () => {
  arbench("-np 2 -b 1M -e 1028K -i 2K -N 3 -n 1 -w 0 --repeats 0 -J cycles.json");
  await openExport("arbench", "cycles.json");
  assert.deepEqual(await optionsOf("Size"), ["1 MiB", "1,026 KiB", "1,028 KiB"]);

  await choose(page, "Size", "1,026 KiB");
  await see("At 1,026 KiB");
  await see("cycle 3");
  const file = readJSON("cycles.json");
  await assertResults([...file.earlier_cycles.flat(), ...file.results].filter((r) => r.size === 1026 << 10));
  await screenshots("cycles");
});

test("pointing at a chart previews a size, and only a click selects it", async () => {
  arbench("-np 2 --sizes 1K,2K,4K -n 1 -w 0 --repeats 0 -J sizes.json");
  await openExport("arbench", "sizes.json");
  await choose(page, "Size", "2 KiB");
  const chart = page.locator(".u-over").first();
  const left = { position: { x: 5, y: 100 } };

  await chart.hover(left);
  await see("At 1 KiB");
  await page.locator(".list").hover();
  await see("At 2 KiB");
  assert.equal(await valueOf("Size"), "2 KiB");

  await chart.click(left);
  await page.locator(".list").hover();
  await settle();
  await see("At 1 KiB");
  assert.equal(await valueOf("Size"), "1 KiB");
});

test("shows a barrier alone, and the error of a run without results", async () => {
  arbench("-np 2 -C barrier -n 1 -w 0 --repeats 0 -J barrier.json");
  await openExport("arbench", "barrier.json");
  await see("only the table shows it");
  await assertResults(readJSON("barrier.json").results);

  rmSync(`${out}/failed.json`, { force: true });
  outputOf("arbench", "-np 2 -t tcp -a direct -b 1K -e 1K -J failed.json");
  await openExport("arbench", "failed.json");
  await see(`failed.json: ${readJSON("failed.json").errors[0]}`);
  await see("before its first measurement");
});

test("agrees with ringo status about a trace", async () => {
  rmSync(`${out}/late`, { recursive: true, force: true });
  outputOf("ringo", `run -np 4 -- ${out}/job late`, { RINGO_TRACE_DIR: `${out}/late` });
  await openExport("ringo", "late");
  const texts = await captions(canvas);

  // The page has the findings and the notes of the command, which follow its table.
  const oneLine = (text) => text.replaceAll(/\s+/g, " ").trim();
  const shown = oneLine(await page.locator("main").innerText());
  const status = outputOf("ringo", "status late").replaceAll(/\n +/g, " ");
  for (const line of status.split("\n").filter((l) => /^(- |Note:|Diagnosis: no)/.test(l)))
    assert.ok(shown.includes(oneLine(line.replace(/^- /, ""))), line);

  // The label of a row is the share of the command. No wait is painted as transferring.
  await see("The share beside a row");
  const { processes } = JSON.parse(outputOf("ringo", "status late --json"));
  const labels = processes.map((p) => `waits ${Math.round(100 * p.time.waiting)}%`);
  assert.deepEqual(
    texts.filter((text) => text.startsWith("waits ")),
    labels,
  );

  const { rows } = await exportedResource("job/1");
  const transferring = 2; // the index in activities
  processes.forEach(({ time }, rank) => {
    const periods = rows[rank].periods.filter((p) => p.activity === transferring);
    const painted = periods.reduce((sum, p) => sum + p.end - p.start, 0) / 1e9 / time.seconds;
    assert.ok(
      Math.abs(painted - time.transferring) < 0.03,
      `rank ${rank}: ${painted}, want ${time.transferring}`,
    );
  });
});

test("an export says which collectives it omits", async () => {
  await see("only 64 of this group's 200 collectives");

  // Two thirds of the row are omitted.
  const omitted = page.getByText(/^This page omits the stages of allreduce #\d+\.$/);
  const { width } = await canvas.boundingBox();
  for (let x = width - 1; (await omitted.count()) === 0; x -= 25) {
    assert.ok(x > 0, "no click hits an omitted collective");
    await canvas.click({ position: { x, y: 45 } });
  }
  assert.equal(await stages.count(), 0);
  await screenshots("omitted");
});

test("a long trace has arrows, and says how many it omits", async (t) => {
  rmSync(`${out}/long`, { recursive: true, force: true });
  outputOf("ringo", `run -np 4 -- ${out}/job long`, { RINGO_TRACE_DIR: `${out}/long` });
  await page.setViewportSize({ width: 1280, height: 700 });
  t.after(() => page.setViewportSize({ width: 1000, height: 700 }));
  await openExport("ringo", "long");
  await see("from the awaited process");
  await settle();

  // Each of the three waiting rows has an arrow about every 50 pixels.
  const drawn = await canvas.evaluate((c) => c.arrows);
  assert.ok(drawn >= 50, `the chart has ${drawn} arrows`);
  const { arrows } = await exportedResource("job/1");
  await see(`Zoom in to see ${(arrows.length - drawn).toLocaleString("en-US")} more arrows.`);
  await page.screenshot({ path: `${out}/arrows-1280.png` });
});

/** Runs a job in which rank 3 is killed, and returns the paths of the other ranks' dumps. */
function recordFailure(dir) {
  rmSync(`${out}/${dir}`, { recursive: true, force: true });
  outputOf("ringo", `run -np 4 -- ${out}/job killed`, { RINGO_DUMP_DIR: `${out}/${dir}` });
  return readdirSync(`${out}/${dir}`).map((name) => `${out}/${dir}/${name}`);
}

test("an export gives the reason why a plan is unknown", async () => {
  assert.equal(recordFailure("killed").length, 3);
  await openExport("ringo", "killed");
  await see("4 processes");
  await openTab("step");
  await see("the plan is unknown: it depends on the hardware of all 4 ranks, but only 3 have a record");
  assert.equal(await page.getByText("--export").count(), 0);
});

test("names the dumps of two failures after their jobs", async (t) => {
  const viewer = await serve("arbench");
  t.after(viewer.stop);
  await page.goto(viewer.url);

  for (const dir of ["first", "second"]) {
    const files = recordFailure(dir);
    const { job } = JSON.parse(readFileSync(files[0], "utf8")).group;
    await upload(files);
    await settle();
    assert.match(await valueOf("Source"), new RegExp(`^job ${job} at \\d{4}-`));
  }
  assert.equal((await optionsOf("Source")).length, 2);
  await screenshots("failures");
});

/** Traces AllReduces of 1 MiB on two emulated hosts, and checks the timeline and the replay of the trace. */
async function checkClusterTrace(name, flags, transport) {
  const dir = `${out}/${name}`;
  rmSync(dir, { recursive: true, force: true });
  const args = `${flags} --sizes 1M --mode latency -n 3 -w 1 --repeats 0`.split(" ");
  execFileSync(`${out}/cluster`, [`${out}/arbench`, ...args], {
    env: { ...process.env, RINGO_TRACE_DIR: dir },
  });
  await openExport("ringo", name);

  const { processes } = JSON.parse(outputOf("ringo", `status ${name} --json`));
  assert.equal(new Set(processes.map((p) => p.host)).size, 2);
  for (const chart of [canvas, stages]) {
    assert.deepEqual(
      (await captions(chart)).filter((text) => text.startsWith("rank ")),
      processes.map((p, rank) => `rank ${rank} (${p.host})`),
    );
  }
  await see(new RegExp(`4 of 4 ranks, \\S*${transport}`));
  const legend = await page.locator(".card", { has: stages }).locator(".swatch").allTextContents();
  for (const stage of ["send", "receive", "reduce", "critical path"])
    assert.ok(legend.includes(stage), legend.join());
  assert.match(await selectedOperation(), /allreduce .*, 1 MiB/);
  assert.equal(await page.getByText("could not be aligned").count(), 0);
  await see("Sensitivity");
  await screenshots(name);

  await openTab("step");
  await see("The plan that ran");
  await press("End");
  await see(/[1-9]\d* result chunks? complete/);
  assert.equal(await page.getByRole("alert").count(), 0);
}

test("opens a trace of several hosts", () => checkClusterTrace("hosts", "-t tcp", "tcp"));

test("opens a trace of GPUs", () => checkClusterTrace("gpus", "--device cuda", "verbs"));

/** Returns the lowest contrast between the label of a job and its block, as WCAG defines it. */
const lowestContrast = () =>
  canvas.evaluate((c) => {
    const linear = (v) => ((v / 255 + 0.055) / 1.055) ** 2.4;
    const luminance = ([r, g, b]) => 0.2126 * linear(r) + 0.7152 * linear(g) + 0.0722 * linear(b) + 0.05;
    const ctx = c.getContext("2d");
    const contrasts = c.inks
      .filter(({ text, y }) => y > 24 && /^\d+ [a-z]/i.test(text))
      .map(({ text, color, x, y }) => {
        const ink = luminance(color.match(/\w\w/g).map((hex) => parseInt(hex, 16)));
        const block = luminance(ctx.getImageData(x - ctx.measureText(text).width / 2 - 2, y + 2, 1, 1).data);
        return Math.max(ink / block, block / ink);
      });
    return Math.min(...contrasts);
  });

test("shows the waits of ringsim run", async () => {
  const workload = "--cluster 8x4 --generate multi,jobs=120 --policy tiresias";
  outputOf("ringsim", `run ${workload} --jobs jobs.csv --summary summary.json`);
  await openExport("ringsim", workload);

  // All jobs complete, so the page has only the command's assumptions.
  const notes = await page.getByRole("note").allTextContents();
  assert.equal(notes.length, 3);
  for (const note of notes) assert.match(note, /^note: assuming /);

  const summary = readJSON("summary.json");
  const [, wait, totalWait] = (await page.locator("h2 small").textContent()).split(", ");
  assertFigure(wait, summary.avg_wait_s, 3, "mean wait");
  assertFigure(totalWait, summary.avg_total_wait_s, 3, "mean total wait");

  const [header, ...rows] = readFileSync(`${out}/jobs.csv`, "utf8")
    .trim()
    .split("\n")
    .map((line) => line.split(","));
  const jobs = rows.map((row) => Object.fromEntries(header.map((name, i) => [name, row[i]])));
  const preempted = jobs.filter((job) => job.total_wait_s !== job.wait_s);
  assert.ok(preempted.length > 0);
  for (const job of [jobs[0], ...preempted.slice(0, 10)]) {
    await page.getByLabel("Job").fill(job.job);
    await see(`Job ${job.job},`);
    const [first, total] = await page.locator("dd").allTextContents();
    assertFigure(first, Number(job.wait_s), 3, `wait of job ${job.job}`);
    assertFigure(total, Number(job.total_wait_s), 3, `total wait of job ${job.job}`);
  }

  for (const theme of ["dark", "light"]) {
    await press("t");
    await settle();
    const contrast = await lowestContrast();
    assert.ok(Number.isFinite(contrast) && contrast >= 4.5, `${theme} theme: the contrast is ${contrast}`);
  }
});

test("says which jobs the means of a simulation leave out", async () => {
  writeFileSync(`${out}/cut.csv`, "job_id,submit_s,duration_s,gpus\nlong,0,7200,8\n<b>short,60,600,8\n");
  await openExport("ringsim", "--cluster 2x4 --trace cut.csv --policy fifo,srtf --until 30m");
  await see("Only 0 of 2 submitted jobs completed.");
  await see("Only 1 of 2 submitted jobs completed.");
  await see("warning: --until leaves jobs unfinished");

  await page.getByLabel("Job").fill("<b>short");
  await see("Job <b>short, 8 GPUs");
  await see("29 min, and it never started");
  await see("0 s before the first start");
});

test("shows the GPUs that are down, and does not count them as idle", async () => {
  const guide = readFileSync(`${out}/../../docs/guides/simulator.md`, "utf8");
  const [, cluster] = guide.match(/<!-- file: cluster.yaml -->\n```yaml\n(.*?)```/s);
  writeFileSync(`${out}/down.csv`, "job_id,submit_s,duration_s,gpus\n1,0,7200,16\n2,60,600,4\n3,120,600,4\n");

  for (const [name, text, wait, outage] of [
    ["down", cluster, "30 min", "30 min to 1 h"],
    ["joining", cluster.replace(/.*the node fails\n/, ""), "1 h", "0 s to 1 h"],
  ]) {
    writeFileSync(`${out}/down.yaml`, text);
    await openExport("ringsim", "--cluster down.yaml --trace down.csv --policy fifo");
    await page.getByLabel("Job").fill("1");
    await see("Job 1, 16 GPUs");
    assert.equal(
      await page.locator("dd").nth(1).textContent(),
      `${wait}, also after preemptions; ${wait} of it with too few idle GPUs`,
    );

    assert.ok((await captions(canvas)).includes("down"));
    const { x, y } = await canvas.evaluate((c) => c.inks.find((ink) => ink.text === "down"));
    await canvas.hover({ position: { x, y } });
    await see(`This GPU of a1 is down from ${outage}`);
    await screenshots(name);
  }
});

test("explains a job under two policies", async (t) => {
  const ringsim = await serve("ringsim", "--cluster", "8x4", "--generate", "multi,jobs=120");
  t.after(ringsim.stop);
  await page.goto(ringsim.url);
  await see("tiresias");
  const before = await picture();
  assert.deepEqual(await tabs(), ["cluster", "step"]);
  assert.ok(
    (await captions(canvas)).some((text) => /^\d+ [a-z]/i.test(text)),
    "no block names its job and model",
  );
  await screenshots("cluster");
  for (let x = 200; !(await page.getByLabel("Job").inputValue()); x += 5)
    await canvas.click({ position: { x, y: 100 } });
  await see("more GPU time than with the ideal placement");
  for (const side of [0, 1])
    assert.match(await page.locator(".log").nth(side).textContent(), /submitted.*started.*completed/s);
  await screenshots("job");
  await press("Escape");
  assert.equal(await picture(), before);
});

/** Opens the viewer of a running job, and reloads it until it has the finding and isReady. */
async function openJob(t, scenario, finding, isReady = () => true) {
  const job = await startJob(scenario);
  t.after(job.stop);

  const deadline = Date.now() + 60_000;
  for (await page.goto(job.url); ; await page.reload()) {
    await see("4 processes");
    await settle();
    const found = await page.locator(".finding", { hasText: finding }).count();
    if (found > 0 && (await isReady())) break;

    assert.ok(Date.now() < deadline, `${await page.locator("main").innerText()}\n${await captions(canvas)}`);
    await page.waitForTimeout(500);
  }
  assert.deepEqual(await tabs(), ["timeline", "step"]);
  return job;
}

const countMatches = (texts, pattern) => texts.filter((text) => pattern.test(text)).length;

test("a live ddp job opens on its straggler", async (t) => {
  await openJob(t, "straggler", /^straggler: rank 2/);
  const texts = await captions(canvas);
  assert.equal(countMatches(texts, /^rank \d \(/), 4, texts.join());
  assert.equal(countMatches(texts, /^waits \d+%$/), 4, texts.join());
  await see("shm");
  await screenshots("straggler");

  // The longer the job has run, the narrower are its steps, so a caption may need a closer look.
  for (let zooms = 0; countMatches(await captions(canvas), /^waiting.* for (rank )?2$/) === 0; zooms++) {
    assert.ok(zooms < 5, "no process is shown waiting for rank 2");
    await press("+");
  }

  await openTab("step");
  await see(/The plan that (ran|was started): direct/);
});

test("a hung job opens on the stuck operation", async (t) => {
  const allAreStuck = async () => countMatches(await captions(canvas), /^stuck in allreduce #6/) === 3;
  await openJob(t, "hang", /rank 3.*allreduce #6/s, allAreStuck);
  assert.match(await selectedOperation(), /^#6 allreduce direct, 16 KiB, .*, stuck$/);
  assert.equal(countMatches(await captions(stages), /^has not called it$/), 1);
  await see(/^main\.readDataset \(main\.go:\d+\)$/);
  await screenshots("hang");

  await openTab("step");
  await see("allreduce #6 has not finished");
  await press("End");
  await see(/[1-9]\d* result chunks? planned/);
  assert.equal(await page.getByText("The plan that ran").count(), 0);
  await screenshots("unfinished");
});

test("the charts outlive the job", async (t) => {
  const job = await openJob(t, "straggler", /^straggler: rank 2/);
  await see("Sensitivity");
  const before = await picture();
  await job.stop();

  await openTab("step");
  await see("This part was not loaded.");
  await settle();
  assert.equal(await page.getByRole("alert").count(), 1);

  await openTab("timeline");
  await see("Sensitivity");
  assert.equal(await picture(), before);
  await click("Snapshot");
  await settle();
  assert.equal(await page.getByRole("alert").count(), 1);

  const isUnexpected = (problem) => !problem.includes("ERR_CONNECTION_REFUSED");
  assert.deepEqual(problems.splice(0).filter(isUnexpected), []);
});
