import { render } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { connection, exported, openFiles, post, unreachable, url, type State } from "./api";
import { ClusterView } from "./cluster";
import { Alert, Notes, Pending } from "./controls";
import { count } from "./format";
import { useKeys } from "./hooks";
import { ResultsView } from "./results";
import { RunView } from "./run";
import { describesJob, useSession, type Session } from "./session";
import { StepView } from "./step";
import { ThemeContext, themes } from "./theme";
import { TimelineView } from "./timeline";

/** Returns the tabs that have something to show. */
function tabsOf({ sources, runner, cluster }: State) {
  const available = {
    run: runner,
    timeline: sources.some(describesJob),
    cluster,
    step: true,
    results: sources.some((s) => s.results),
  };
  return Object.entries(available).flatMap(([tab, contents]) => (contents ? [tab] : []));
}

/** Returns the tab that shows the newest data. */
function defaultTab({ sources: [newest], cluster, runner }: State) {
  if (newest) return newest.results && !newest.traces ? "results" : "timeline";
  return cluster ? "cluster" : runner ? "run" : "step";
}

/** Returns the tab in the address, so that links and the browser's history work. */
function useTab(state?: State) {
  const tabs = state ? tabsOf(state) : [];
  const [hash, setHash] = useState(location.hash);
  useLayoutEffect(() => addEventListener("hashchange", () => setHash(location.hash)), []);
  useKeys(Object.fromEntries(tabs.map((tab, i) => [i + 1, () => (location.hash = tab)])));

  const wanted = hash.slice(1);
  return { tabs, tab: tabs.includes(wanted) ? wanted : state && defaultTab(state) };
}

function useTheme() {
  const [dark, setDark] = useState(matchMedia("(prefers-color-scheme: dark)").matches);
  const name = dark ? "dark" : "light";
  useLayoutEffect(() => {
    const { style } = document.documentElement;
    style.colorScheme = name;
    for (const [key, color] of Object.entries(themes[name])) style.setProperty(`--${key}`, color);
  }, [name]);
  const toggle = () => setDark(!dark);
  useKeys({ t: toggle });
  return [themes[name], toggle] as const;
}

function Views({ tab, session, onRun }: { tab: string; session: Session; onRun: () => void }) {
  const { sources, runner, cluster, closed } = session.state!;
  const limit = `The viewer keeps the latest ${sources.length} files, runs and snapshots.`;
  return (
    <>
      {closed && <Notes texts={[`${limit} It has closed ${count(closed, "older one")}.`]} />}
      {/* A run continues while another tab is shown. */}
      {runner && (
        <div class="stack" hidden={tab !== "run"}>
          <RunView runner={runner} onStart={onRun} onDone={session.refresh} />
        </div>
      )}
      {tab === "timeline" && <TimelineView session={session} />}
      {tab === "step" && <StepView session={session} />}
      {tab === "results" && <ResultsView key={sources.find((s) => s.results)!.name} sources={sources} />}
      {tab === "cluster" && <ClusterView cluster={cluster!} />}
    </>
  );
}

function OpenButton({ onOpen }: { onOpen: (files: File[]) => void }) {
  const input = useRef<HTMLInputElement>(null);
  const change = () => {
    onOpen([...input.current!.files!]);
    input.current!.value = ""; // allows choosing the same file again
  };
  return (
    <>
      <button onClick={() => input.current!.click()}>Open files…</button>
      <input ref={input} type="file" multiple hidden onChange={change} />
    </>
  );
}

function App() {
  const [theme, toggleTheme] = useTheme();
  const session = useSession();
  const { tabs, tab } = useTab(session.state);
  const [busy, setBusy] = useState(false);
  const [reached, setReached] = useState(true);
  connection.listener = setReached;

  // The errors of the latest action stay until the next action or change of tab. An action that fails only in part
  // opens a tab itself, and names it here so that this change does not count.
  const [errors, setErrors] = useState<{ texts: string[]; tab?: string }>({ texts: [] });
  const clearErrors = (): void => setErrors({ texts: [] });
  const fail = (e: Error): void => setErrors({ texts: [e.message] });
  useLayoutEffect(() => {
    if (errors.tab !== tab) clearErrors();
  }, [tab]);

  /** Waits for a request that adds data, and shows that data. The request returns the errors of what it left out. */
  async function show(request: Promise<string[]>): Promise<void> {
    clearErrors();
    setBusy(true);
    try {
      const texts = await request;
      const next = defaultTab(await session.refresh());
      location.hash = next;
      setErrors({ texts, tab: next });
    } catch (e) {
      fail(e as Error);
    }
    setBusy(false);
  }
  const snapshot = (): Promise<void> => show(post("snapshot").then(() => []));

  useLayoutEffect(() => {
    session.refresh().then((state) => {
      if (!tabsOf(state).includes(location.hash.slice(1))) location.replace(`#${defaultTab(state)}`);
      if (state.live) snapshot();
    }, fail);
  }, []);

  return (
    <ThemeContext.Provider value={theme}>
      <header>
        <h1>Ringo</h1>
        <nav>
          {tabs.map((name, i) => (
            <a href={`#${name}`} aria-current={name === tab ? "page" : undefined}>
              {name} <kbd>{i + 1}</kbd>
            </a>
          ))}
        </nav>
        <span class="row end">
          {session.state?.live && (
            <button class="primary" onClick={snapshot}>
              Snapshot
            </button>
          )}
          {!exported && <OpenButton onOpen={(files) => show(openFiles(files))} />}
          {!exported && (
            <a class="button" href={url("export")} download>
              Export
            </a>
          )}
          <button title="Switch between light and dark (T)" onClick={toggleTheme}>
            Theme
          </button>
        </span>
      </header>
      <main class="stack">
        {!reached && <p role="alert">{unreachable}</p>}
        {errors.texts.map((text) => (
          <Alert
            text={text}
            onClose={() => setErrors({ ...errors, texts: errors.texts.filter((t) => t !== text) })}
          />
        ))}
        {busy && <Pending />}
        {tab && <Views tab={tab} session={session} onRun={clearErrors} />}
      </main>
    </ThemeContext.Provider>
  );
}

render(<App />, document.getElementById("app")!);
