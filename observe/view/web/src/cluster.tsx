import { useMemo, useState } from "preact/hooks";
import { exported, type Cluster, type Job } from "./api";
import { Canvas, type Point } from "./canvas";
import { Card, Notes, Pending } from "./controls";
import { bytes, clamp, count, percent, seconds } from "./format";
import { Gantt, ganttHeight } from "./gantt";
import { useKeys, useResource } from "./hooks";
import { useZoom, useZoomKeys, ZoomButtons } from "./zoom";

export function ClusterView({ cluster }: { cluster: Cluster }) {
  const charts = useMemo(() => cluster.schedules.map((s) => new Gantt(cluster.nodes, s)), [cluster]);
  const zoom = useZoom(Math.max(...cluster.schedules.map((s) => s.end)));
  useZoomKeys(zoom);
  const queueScale = Math.max(...charts.map((c) => c.longestQueue));
  const [name, setName] = useState("");
  const names = cluster.schedules[0].jobs.map((job) => job.name);
  const move = (by: number) => setName(names[clamp(names.indexOf(name) + by, 0, names.length - 1)] ?? "");
  useKeys({ "[": () => move(-1), "]": () => move(1), Escape: () => setName("") });

  const side = (chart: Gantt, index: number) => {
    const { policy, meanJCT, meanWait, meanTotalWait, utilization, jobs, outages } = chart.schedule;
    const selected = jobs.find((job) => job.name === name);
    const describe = (p: Point) => {
      const time = zoom.time(p);
      const outage = chart.outageAt(time, p.y);
      if (outage) {
        const node = chart.nodeOf[chart.gpuAt(p.y)];
        return `This GPU of ${node} is down from ${seconds(outage.start)} to ${seconds(outage.end)}`;
      }

      const job = chart.jobAt(time, p.y);
      const queued = chart.load.findLast((l) => l.start <= time)?.queued ?? 0;
      return job ? titleOf(job) : `${count(queued, "job")} queued`;
    };
    const means = `mean JCT ${seconds(meanJCT)}, wait ${seconds(meanWait)}, total wait ${seconds(meanTotalWait)}`;
    return (
      <Card title={policy} note={`${means}; utilization ${percent(utilization)}`}>
        <Notes texts={notesOf(jobs)} />
        <Canvas
          label={`GPUs and queue under ${policy}`}
          height={ganttHeight}
          draw={(s) => chart.draw(s, zoom, queueScale, selected)}
          tooltip={describe}
          onClick={(p) => setName(chart.jobAt(zoom.time(p), p.y)?.name ?? "")}
          {...zoom.gestures}
        />
        {outages && <small>Hatched GPUs are down.</small>}
        {selected ? (
          <JobDetails chart={chart} job={selected} />
        ) : (
          <small>
            {name ? `There is no job ${name}.` : "Click a job to explain its wait and its network cost."}
          </small>
        )}
        {selected && !exported && <SchedulerLog path={`explain/${index}/${encodeURIComponent(name)}`} />}
        {selected && exported && <small>An export omits the scheduler's log. Use ringsim run --why.</small>}
      </Card>
    );
  };
  return (
    <>
      <div class="toolbar">
        <label class="field">
          Job
          <input type="text" value={name} onInput={(e) => setName(e.currentTarget.value)} />
        </label>
        <ZoomButtons zoom={zoom} />
      </div>
      <div class="columns">{charts.map(side)}</div>
      <Notes texts={cluster.notes} />
    </>
  );
}

const isComplete = (job: Job) => job.slowdown > 0;

/** Says which jobs the means leave out. A policy that completes only the short jobs would otherwise look best. */
function notesOf(jobs: Job[]): string[] {
  const completed = jobs.filter(isComplete).length;
  if (completed === jobs.length) return [];
  return [
    `Only ${completed} of ${count(jobs.length, "submitted job")} completed. The means leave out the others.`,
  ];
}

const titleOf = (job: Job) =>
  [`Job ${job.name}`, count(job.gpus, "GPU"), job.model].filter(Boolean).join(", ");
const total = (intervals: { start: number; end: number }[]) =>
  intervals.reduce((sum, i) => sum + i.end - i.start, 0);

function JobDetails({ chart, job }: { chart: Gantt; job: Job }) {
  const forGPUs = chart.waitsOf(job).filter((l) => l.idle < job.gpus);
  const allocations = job.allocations ?? [];
  const nodes = allocations.reduce(
    (most, a) => Math.max(most, new Set(a.gpus.map((g) => chart.nodeOf[g])).size),
    0,
  );
  return (
    <>
      <h3>{titleOf(job)}</h3>
      <dl>
        <dt>Wait</dt>
        <dd>
          {seconds(job.wait)}
          {allocations.length > 0 ? " before the first start" : ", and it never started"}
        </dd>
        <dt>Total wait</dt>
        <dd>
          {seconds(job.totalWait)}, also after preemptions
          {job.totalWait > 0 && `; ${seconds(total(forGPUs))} of it with too few idle GPUs`}
        </dd>
        <dt>Run</dt>
        <dd>
          {seconds(total(allocations))} in {count(allocations.length, "allocation")}, on up to{" "}
          {count(nodes, "node")}
        </dd>
        <dt>Network</dt>
        <dd>
          {isComplete(job)
            ? `${percent(job.slowdown - 1)} more GPU time than with the ideal placement`
            : "unknown, because the job did not complete"}
          {job.bytes > 0 && job.gpus > 1 && `; AllReduce of ${bytes(job.bytes)} per step`}
        </dd>
      </dl>
    </>
  );
}

function SchedulerLog({ path }: { path: string }) {
  const log = useResource<string>(path);
  return log.value === undefined ? (
    <Pending error={log.error} />
  ) : (
    <pre class="log" tabIndex={0}>
      {log.value}
    </pre>
  );
}
