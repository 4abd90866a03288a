// The server's resources. The Go types with the same names document the fields.

export interface State {
  algorithms: Algorithms[];
  sources: Source[];
  closed?: number;
  runner?: Runner;
  cluster?: Cluster;
  live: boolean;
}
export type Algorithms = { collective: string; names: string[] };
export type Runner = {
  collectives: Algorithms[];
  types: string[];
  transports: string[];
  unavailable?: Record<string, string[]>;
  sizes: Record<number, number[]>;
};
export interface Source {
  name: string;
  traces?: Trace[];
  results?: Results;
  first: number;
  unselected?: boolean;
  findings?: Finding[];
  notes?: string[];
  shares?: Record<number, Shares>;
  locations?: Record<number, string>;
}
export type Finding = { text: string; ranks: number[] | null };
export type Shares = { seconds: number; computing: number; transferring: number; waiting: number };
export type Results = { series: Series[]; errors?: string[]; notes?: string[] };
export type Series = { collective: string; label: string; buffers?: string; points: Measurement[] };
export interface Measurement {
  size: number;
  time: number;
  alg_bw: number | null;
  bus_bw: number | null;
  nwrong: number | null;
}

export type Group = { name: string; generation: number; size: number; transport?: string };
export type Process = { rank: number; host?: string };
export type Trace = {
  id: number;
  label: string;
  group: Group;
  members: Process[];
  collectives?: Collective[];
  typical: number;
  omitted?: string[];
};
export interface Collective {
  seq: number;
  name: string;
  algorithm: string;
  bytes: number;
  offset: number;
  duration: number;
  incomplete?: boolean;
  stuck?: boolean;
  plan?: { name: string; root?: number; reordered?: boolean; bruck?: boolean };
  planSeq: number;
}
export type Analysis = { path: [time: number, rank: number][]; gains: Gain[]; unknown: number };
export type Gain = { from: number; to: number; critical: number; saved: number };

export type Interval = { start: number; end: number };
export type JobTimeline = { duration: number; rows: JobRow[]; arrows: Arrow[] };
export type JobRow = Process & { periods: Period[]; operations: JobOperation[] };
export type Period = Interval & { activity: number };
export interface JobOperation extends Interval {
  trace: number;
  name: string;
  seq: number;
  collective?: boolean;
  bytes: number;
  stuck?: boolean;
  wait?: Interval & { row: number };
}
export type Arrow = Interval & { from: number; to: number; message?: boolean; waited?: number };

export type StepTimes = { ends: number[]; measured: boolean };
export type PlanKey = { collective: string; algorithm: string; ranks: number };
export type Plan = { ranks: number; chunks: number; reduces: boolean; hosts: number[][]; rounds: Round[] };
export type Round = { transfers: Transfer[]; updates: Update[] };
export type Transfer = { from: number; to: number; lo: number; hi: number; reduces: boolean };
export type Update = { cell: number; inputs: [lo: number, hi: number][]; final: boolean };

export type RunRequest = PlanKey & { bytes: number; type: string; transport: string };
export type Progress = { line: string; done: number };

export type Cluster = { nodes: { name: string; gpus: number }[]; schedules: Schedule[]; notes?: string[] };
export type Schedule = {
  policy: string;
  end: number;
  meanJCT: number;
  meanWait: number;
  meanTotalWait: number;
  utilization: number;
  jobs: Job[];
  outages?: Outage[];
};
export type Outage = Interval & { gpus: number[] };
export interface Job {
  name: string;
  model: string;
  gpus: number;
  bytes: number;
  submit: number;
  end: number;
  wait: number;
  totalWait: number;
  slowdown: number;
  allocations?: { start: number; end: number; gpus: number[] }[];
}

/** The resources of an exported page, with their data in base64. It is null if the page has a server. */
const embedded: Record<string, { data?: string; error?: string }> | null = JSON.parse(
  document.getElementById("resources")!.textContent!,
);
export const exported = embedded !== null;

/** Returns the address of a resource, with the page's access token. */
export const url = (path: string) => `/api/${path}${location.search}`;

/** The error of a request that does not reach the server. The page shows it once, above all tabs. */
export const unreachable =
  "The viewer is not responding. Charts that were loaded remain available. " +
  "For others, start it again and open the new address.";

/** The listener learns after each request whether it has reached the server. */
export const connection = { listener: (_reached: boolean) => {} };

async function request(path: string, init?: RequestInit): Promise<Response> {
  const response = await fetch(url(path), init).catch((e: Error) => {
    if (init?.signal?.aborted) throw e;
    connection.listener(false);
    throw new Error(unreachable);
  });
  connection.listener(true);
  if (!response.ok) throw new Error(await response.text());
  return response;
}

/** The resources that were loaded, the most recently used last. They outlive a job that serves the page. */
const cache = new Map<string, ArrayBuffer>();
const maxCachedBytes = 256 << 20;

function remember(path: string, data: ArrayBuffer) {
  cache.delete(path);
  cache.set(path, data);

  let total = [...cache.values()].reduce((sum, cached) => sum + cached.byteLength, 0);
  for (const [oldest, cached] of cache) {
    if (total <= maxCachedBytes) break;
    cache.delete(oldest);
    total -= cached.byteLength;
  }
}

async function loadFromServer(path: string, signal?: AbortSignal): Promise<ArrayBuffer> {
  const data = cache.get(path) ?? (await (await request(path, { signal })).arrayBuffer());
  if (path !== "state") remember(path, data); // no other resource changes
  return data;
}

export async function load(path: string, signal?: AbortSignal): Promise<ArrayBuffer> {
  if (!embedded) return loadFromServer(path, signal);
  if (!embedded[path])
    throw new Error(
      "This exported file does not include that. To see it, run the view command without --export.",
    );
  const { data = "", error } = embedded[path];
  if (error) throw new Error(error);
  const text = atob(data);
  return new Uint8Array(text.length).map((_, i) => text.charCodeAt(i)).buffer;
}

export const parseJSON = <T>(data: ArrayBuffer): T => JSON.parse(new TextDecoder().decode(data));

export const post = (path: string, body?: BodyInit, signal?: AbortSignal) =>
  request(path, { method: "POST", body, signal });

/** Runs a collective. It resolves once the result has been verified. */
export async function run(r: RunRequest, signal: AbortSignal, onProgress: (p: Progress) => void) {
  const response = await post("run", JSON.stringify(r), signal);
  const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
  for (let partial = ""; ;) {
    const { value, done } = await reader.read();
    if (done) throw new Error("The viewer stopped during the run.");
    const lines = (partial + value).split("\n");
    partial = lines.pop()!;
    for (const message of lines.map((line) => JSON.parse(line))) {
      if (message.error) throw new Error(message.error);
      if (message.verified) return;
      onProgress(message);
    }
  }
}

/**
 * Opens files. Those written by ranks form one trace. It fails if it can open none of the files, and otherwise
 * returns the errors of the rest.
 */
export async function openFiles(files: File[]): Promise<string[]> {
  const ofRanks = files.filter((f) => f.name.endsWith(".ringo.json"));
  const uploads: [path: string, body: BodyInit][] = files
    .filter((f) => !ofRanks.includes(f))
    .map((f) => [`open/${encodeURIComponent(f.name)}`, f]);
  if (ofRanks.length > 0) {
    const form = new FormData();
    for (const file of ofRanks) form.append("file", file);
    uploads.push(["records", form]);
  }

  const errors: string[] = [];
  for (const [path, body] of uploads) await post(path, body).catch((e: Error) => errors.push(e.message));
  if (errors.length > 0 && errors.length === uploads.length) throw new Error([...new Set(errors)].join("; "));
  return errors;
}
