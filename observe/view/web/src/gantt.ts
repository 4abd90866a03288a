// Draws a schedule: a row per GPU, and the length of the queue beneath.
import type { Cluster, Interval, Job, Outage, Schedule } from "./api";
import { drawRowLabels, drawText, hatching, margin, type Surface } from "./canvas";
import { clamp, runsOf, secondUnits } from "./format";
import { categoryColor, themes } from "./theme";
import { drawTimeAxis, type Zoom } from "./zoom";

const gpuHeight = 384;
const queueHeight = 80;
const queueBottom = margin.top + gpuHeight + 20 + queueHeight;
export const ganttHeight = queueBottom + 8;

/** An interval with a constant number of queued jobs and of idle GPUs. A GPU that is down is not idle. */
type Load = Interval & { queued: number; idle: number };

function loadOf({ jobs, outages = [], end }: Schedule, gpus: number): Load[] {
  const changes: [time: number, queued: number, idle: number][] = [];
  for (const job of jobs) {
    changes.push([job.submit, 1, 0], [job.end, -1, 0]);
    for (const a of job.allocations ?? [])
      changes.push([a.start, -1, -a.gpus.length], [a.end, 1, a.gpus.length]);
  }
  for (const o of outages) changes.push([o.start, 0, -o.gpus.length], [o.end, 0, o.gpus.length]);
  changes.sort((a, b) => a[0] - b[0]);

  let [queued, idle] = [0, gpus];
  const intervals = changes.map(([start, moreQueued, moreIdle], i) => {
    queued += moreQueued;
    idle += moreIdle;
    return { start, end: changes[i + 1]?.[0] ?? end, queued, idle };
  });
  return intervals.filter((l) => l.end > l.start);
}

export const allocationAt = (job: Job, time: number) =>
  job.allocations?.find((a) => a.start <= time && time < a.end);

/** The GPUs of an allocation or an outage. */
type Block = Interval & { gpus: number[] };

/** Writes the first of the choices that fits into each of the blocks. pitch is the height of a GPU. */
function labelBlocks(
  s: Surface,
  zoom: Zoom,
  blocks: Block[],
  choices: string[],
  pitch: number,
  color: string,
): void {
  const minWidth = 12;
  const minHeight = 11;
  for (const block of blocks) {
    const [start, right] = zoom.extent(block, s.width);
    const left = Math.max(start, zoom.left);
    if (right - left < minWidth) continue;

    for (const [lo, hi] of runsOf(block.gpus)) {
      if ((hi - lo) * pitch >= minHeight)
        drawText(s, choices, left, right, margin.top + ((lo + hi) / 2) * pitch, color);
    }
  }
}

export class Gantt {
  readonly load: Load[];
  /** The node name of each GPU. */
  readonly nodeOf: string[];
  readonly longestQueue: number;

  constructor(
    private readonly nodes: Cluster["nodes"],
    readonly schedule: Schedule,
  ) {
    this.nodeOf = nodes.flatMap((node) => Array.from({ length: node.gpus }, () => node.name));
    this.load = loadOf(schedule, this.nodeOf.length);
    this.longestQueue = this.load.reduce((most, l) => Math.max(most, l.queued), 1);
  }

  gpuAt(y: number): number {
    return Math.floor(((y - margin.top) / gpuHeight) * this.nodeOf.length);
  }

  outageAt(time: number, y: number): Outage | undefined {
    const gpu = this.gpuAt(y);
    return this.schedule.outages?.find((o) => o.start <= time && time < o.end && o.gpus.includes(gpu));
  }

  jobAt(time: number, y: number) {
    const gpu = this.gpuAt(y);
    return this.schedule.jobs.find((job) => allocationAt(job, time)?.gpus.includes(gpu));
  }

  /** Returns the intervals in which a job is queued. */
  waitsOf(job: Job) {
    return this.load.filter((l) => l.start >= job.submit && l.end <= job.end && !allocationAt(job, l.start));
  }

  draw(s: Surface, zoom: Zoom, queueScale: number, selected?: Job) {
    const pitch = gpuHeight / this.nodeOf.length;
    let gpus = 0;
    drawRowLabels(
      s,
      this.nodes.map((node) => [node.name, margin.top + ((gpus += node.gpus) - node.gpus / 2) * pitch]),
    );
    drawRowLabels(s, [
      [`${queueScale}`, queueBottom - queueHeight],
      ["queued", queueBottom - queueHeight / 2],
      ["0", queueBottom],
    ]);
    drawTimeAxis(s, zoom, secondUnits);
    const bar = (interval: { start: number; end: number }, top: number, height: number) => {
      const left = Math.floor(clamp(zoom.x(interval.start, s.width), 0, s.width));
      const right = Math.floor(clamp(zoom.x(interval.end, s.width), 0, s.width));
      if (right > 0 && left < s.width) s.ctx.fillRect(left, top, Math.max(right - left, 1), height);
    };
    const drawJob = (job: Job, color: string) => {
      s.ctx.fillStyle = color;
      for (const a of job.allocations ?? []) {
        for (const gpu of a.gpus) bar(a, margin.top + gpu * pitch, pitch > 5 ? pitch - 1 : pitch);
      }
    };
    const drawQueue = (intervals: Load[], color: string) => {
      s.ctx.fillStyle = color;
      for (const l of intervals) bar(l, queueBottom, (-queueHeight * l.queued) / queueScale);
    };
    this.schedule.jobs.forEach((job, i) => drawJob(job, categoryColor(i)));
    drawQueue(this.load, s.theme.muted);
    if (selected) {
      s.ctx.fillStyle = `${s.theme.card}a8`;
      s.ctx.fillRect(0, margin.top, s.width, s.height);
      drawJob(selected, s.theme.text);
      drawQueue(this.waitsOf(selected), s.theme.alert);
    }

    // Outages may explain the wait of the selected job, so they do not fade.
    const outages = this.schedule.outages ?? [];
    for (const fill of [`${s.theme.alert}30`, hatching(s)]) {
      s.ctx.fillStyle = fill;
      for (const o of outages) {
        for (const [lo, hi] of runsOf(o.gpus)) bar(o, margin.top + lo * pitch, (hi - lo) * pitch);
      }
    }
    labelBlocks(s, zoom, outages, ["down"], pitch, s.theme.text);

    // The blocks are light in both themes, until a selection fades them toward the background.
    const color = selected ? s.theme.text : themes.light.text;
    for (const job of this.schedule.jobs) {
      const choices = job.model ? [`${job.name} ${job.model}`, job.name] : [job.name];
      labelBlocks(s, zoom, job.allocations ?? [], choices, pitch, job === selected ? s.theme.card : color);
    }
  }
}
