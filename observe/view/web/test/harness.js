import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { chromium } from "playwright-core";

/** The directory that holds the commands and receives screenshots. */
export const out = fileURLToPath(new URL("../../../../out/web", import.meta.url));

export async function openBrowser() {
  const find = () =>
    execFileSync("bash", ["-c", "command -v google-chrome chromium chromium-browser"])
      .toString()
      .split("\n")[0];
  const browser = await chromium.launch({
    executablePath: process.env.CHROMIUM || find(),
    args: ["--disable-gpu", "--disable-quic"],
  });
  const page = await browser.newPage({ viewport: { width: 1000, height: 700 }, locale: "en-US" });
  page.setDefaultTimeout(120_000);
  return { browser, page };
}

/** Starts the view subcommand of arbench or ringsim. */
export const serve = (command, ...args) => start(command, ["view", ...args]);

/** Starts a scenario of testdata/job on four ranks, which use shared memory. */
export const startJob = (scenario) =>
  start("ringo", ["run", "-np", "4", "--grace", "1s", "--", `${out}/job`, scenario], {
    RINGO_DUMP_DIR: "none",
  });

/** Starts a command, and waits until it prints the address of a viewer. */
async function start(command, args, env) {
  const child = spawn(`${out}/${command}`, args, {
    env: { ...process.env, ...env },
    stdio: ["ignore", "pipe", "inherit"],
  });
  const exited = once(child, "exit");
  process.on("exit", () => child.kill());
  const stop = () => {
    child.kill();
    return exited;
  };
  for await (const line of createInterface(child.stdout)) {
    const [url] = line.match(/http\S+/) ?? [];
    if (url) return { url, stop };
  }
  throw new Error(`${command} printed no address`);
}

export const choose = (page, name, label) =>
  page.getByRole("combobox", { name, exact: true }).selectOption({ label });
