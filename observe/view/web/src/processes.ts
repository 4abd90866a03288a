// Draws a job timeline: a row per process, colored by activity.
import type { Arrow, Interval, JobOperation, JobRow, JobTimeline, Shares } from "./api";
import { drawLabel, drawText, hatching, margin, type Point, type Surface } from "./canvas";
import { clamp, exactBytes, nanoseconds, nanosecondUnits, percent, seconds } from "./format";
import { processName } from "./identity";
import { activityColors, font, themes } from "./theme";
import { drawCursor, drawTimeAxis, type Zoom } from "./zoom";

/** The values of type activity in job.go. */
export const activities = [
  "unknown",
  "computing",
  "transferring",
  "transferring or waiting",
  "waiting",
  "stuck",
] as const;

/** More arrows than this would hide the rows. */
const maxArrows = 400;
/** A wait that is narrower than this, in pixels, gets no arrow of its own. */
const minWaitWidth = 4;
/** The narrow waits of a row share one arrow per section of this width, in pixels. */
const sectionWidth = 48;
/** How far the pointer may be from an operation, in pixels. */
const tolerance = 4;

/** Rows that are lower than this, in pixels, have no gaps, ticks or outlines. */
const minSpacedRow = 10;

/** What stands out in the chart. */
export interface Marks {
  /** The launch ranks that the findings blame. */
  blamed: Set<number>;
  isSelected: (o: JobOperation) => boolean;
  cursor?: number;
}

const waitOf = (a: Arrow): number => a.waited ?? 0;

/**
 * Returns the longest of the waits in each section of each row. It omits a section in which they add up to less
 * than minWait. Sections count from time 0, so that panning does not change the result.
 */
function longestBySection(waits: Arrow[], section: number, minWait: number): Arrow[] {
  const sections = new Map<string, { longest: Arrow; total: number }>();
  for (const a of waits) {
    const key = `${a.to}/${Math.floor(a.end / section)}`;
    const { longest, total } = sections.get(key) ?? { longest: a, total: 0 };
    sections.set(key, { longest: waitOf(a) > waitOf(longest) ? a : longest, total: total + waitOf(a) });
  }
  return [...sections.values()].filter(({ total }) => total >= minWait).map(({ longest }) => longest);
}

export class Processes {
  readonly rowHeight: number;
  readonly height: number;

  constructor(
    readonly job: JobTimeline,
    private readonly shares: Record<number, Shares>,
  ) {
    const rows = job.rows.length;
    // A few hundred processes fit on the screen, so that the one that differs is visible without scrolling.
    this.rowHeight = Math.min(clamp(Math.floor(480 / rows), 2, 52), 8000 / rows);
    this.height = margin.top + rows * this.rowHeight;
  }

  /** Returns the vertical extent of the bar in a row. */
  private bar(index: number) {
    const share = this.rowHeight < minSpacedRow ? 1 : 0.62;
    const height = Math.max(Math.round(share * this.rowHeight), 1);
    const top = Math.round(margin.top + index * this.rowHeight + 0.14 * this.rowHeight);
    return { top, height, middle: top + height / 2 };
  }

  draw(s: Surface, zoom: Zoom, marks: Marks, arrows: Arrow[]): void {
    this.drawNames(s, zoom, marks.blamed);
    drawTimeAxis(s, zoom, nanosecondUnits);

    this.job.rows.forEach((row, i) => {
      this.drawActivities(s, zoom, row, i);
      this.drawOperations(s, zoom, row, i, marks);
      this.drawCaptions(s, zoom, row, i);
    });
    for (const arrow of arrows) this.drawArrow(s, zoom, arrow);
    if (marks.cursor !== undefined) drawCursor(s, zoom, marks.cursor);
  }

  /** Names the rows. If there is room, it adds the share of the process's whole life that it has waited. */
  private drawNames(s: Surface, zoom: Zoom, blamed: Set<number>) {
    const lineHeight = 15;
    const stride = Math.ceil(lineHeight / this.rowHeight);
    const alerted = { ...s, theme: { ...s.theme, muted: s.theme.alert } };
    const x = zoom.left - 10;
    const blamedRows = this.job.rows.flatMap((row, i) => (blamed.has(row.rank) ? [i] : []));
    const wouldOverlap = (i: number) => blamedRows.some((other) => Math.abs(other - i) < stride);

    this.job.rows.forEach((row, i) => {
      let y = this.bar(i).middle;
      const shares = this.shares[row.rank];
      if (shares && this.rowHeight >= 2.4 * lineHeight) {
        y -= lineHeight / 2;
        drawLabel(s, `waits ${Math.round(100 * shares.waiting)}%`, x, y + lineHeight, "right");
      }

      if (blamed.has(row.rank)) {
        s.ctx.font = `bold ${font}`;
        drawLabel(alerted, processName(row), x, y, "right");
        s.ctx.font = font;
      } else if (i % stride === 0 && !wouldOverlap(i)) {
        drawLabel(s, processName(row), x, y, "right");
      }
    });
  }

  /** Stacks the activities within each column of pixels, so that short ones neither vanish nor dominate. */
  private drawActivities(s: Surface, zoom: Zoom, row: JobRow, index: number) {
    const { top, height } = this.bar(index);
    const width = Math.ceil(s.width);
    s.ctx.fillStyle = hatching(s);
    s.ctx.fillRect(0, top, width, height);

    const shares = activities.map(() => new Float32Array(width));
    for (const period of row.periods) {
      const [left, right] = zoom.extent(period, s.width);
      for (let x = Math.floor(left); x < right; x++) {
        shares[period.activity][x] += Math.min(right, x + 1) - Math.max(left, x);
      }
    }

    const filled = new Float32Array(width); // from the bottom of the bar
    for (let activity = activities.length - 1; activity > 0; activity--) {
      const share = shares[activity];
      s.ctx.fillStyle = activityColors[activities[activity]];

      // One rectangle covers each run of equal columns.
      let first = 0;
      for (let x = 1; x <= width; x++) {
        if (x < width && share[x] === share[first] && filled[x] === filled[first]) continue;
        const lower = Math.round(filled[first] * height);
        const upper = Math.round((filled[first] + share[first]) * height);
        s.ctx.fillRect(first, top + height - upper, x - first, upper - lower);
        first = x;
      }
      share.forEach((value, x) => (filled[x] += value));
    }
  }

  /** Marks the start of each operation with a tick beneath the bar, and outlines the selected one. */
  private drawOperations(s: Surface, zoom: Zoom, row: JobRow, index: number, marks: Marks) {
    const { top, height } = this.bar(index);
    s.ctx.fillStyle = activityColors.transferring;
    s.ctx.strokeStyle = s.theme.text;
    s.ctx.lineWidth = 2;

    let previous = -1;
    for (const o of row.operations) {
      const [left, right] = zoom.extent(o, s.width);
      if (right <= 0 || left >= s.width) continue;
      if (this.rowHeight < minSpacedRow) {
        s.ctx.fillStyle = `${themes.light.text}40`;
        if (marks.isSelected(o)) s.ctx.fillRect(left, top, Math.max(right - left, 1), height);
        continue;
      }

      if (Math.floor(left) !== previous)
        s.ctx.fillRect(Math.floor(left), top + height, 1, 0.1 * this.rowHeight);
      previous = Math.floor(left);
      if (marks.isSelected(o)) s.ctx.strokeRect(left - 1, top - 1, right - left + 1, height + 2);
    }
  }

  /** Writes into the periods that are wide enough what they are. */
  private drawCaptions(s: Surface, zoom: Zoom, row: JobRow, index: number) {
    const { height, middle } = this.bar(index);
    if (height < 10) return;

    for (const period of row.periods) {
      const [left, right] = zoom.extent(period, s.width);
      if (right - left < 40) continue;

      const activity = activities[period.activity];
      const duration = nanoseconds(period.end - period.start);
      const choices = [`${activity} for ${duration}`, activity];
      const time = (period.start + period.end) / 2;
      const o = row.operations.find(({ stuck, wait }) =>
        activity === "stuck" ? stuck : wait && contains(wait, time),
      );
      const awaited = o?.wait && this.job.rows[o.wait.row];
      if (activity === "waiting" && awaited) {
        choices.splice(0, 1, `waiting ${duration} for rank ${awaited.rank}`, `waiting for ${awaited.rank}`);
      } else if (activity === "stuck" && o) {
        const call = `stuck in ${nameOf(o)} for ${duration}`;
        choices.unshift(...(awaited ? [`${call}, waiting for rank ${awaited.rank}`, call] : [call]));
      }

      const color = activity === "unknown" ? s.theme.text : themes.light.text;
      drawText(s, choices, Math.max(left, zoom.left), right, middle, color);
    }
  }

  /**
   * Returns the arrows to draw, and the number of others in the visible range. If there are too many, those that
   * end the longest waits remain.
   */
  selectArrows(zoom: Zoom, width: number): { shown: Arrow[]; omitted: number } {
    const all = this.job.arrows.filter((a) => a.end >= zoom.start && a.start <= zoom.start + zoom.length);
    const minWait = zoom.timeOf(minWaitWidth, width);
    const narrow = all.filter((a) => waitOf(a) < minWait);
    const waits = [
      ...all.filter((a) => waitOf(a) >= minWait),
      ...longestBySection(narrow, zoom.timeOf(sectionWidth, width), minWait),
    ];

    let shown = [...new Set([...waits, ...all.filter((a) => a.message)])];
    if (shown.length > maxArrows) shown = waits.toSorted((a, b) => waitOf(b) - waitOf(a)).slice(0, maxArrows);
    return { shown, omitted: all.length - shown.length };
  }

  private drawArrow({ ctx, theme, width }: Surface, zoom: Zoom, a: Arrow) {
    const head = clamp(this.rowHeight / 6, 3, 7);
    // A wait in progress ends at the edge, where half of the arrow would be cut off.
    const x = (time: number) =>
      time > zoom.start + zoom.length ? zoom.x(time, width) : Math.min(zoom.x(time, width), width - head);
    const tail = { x: x(a.start), y: this.bar(a.from).middle };
    const tip = { x: x(a.end), y: this.bar(a.to).middle };

    // The bars are light in both themes. The ends lie on them, but the line also crosses the background.
    ctx.strokeStyle = theme === themes.light ? theme.text : themes.light.muted;
    ctx.fillStyle = themes.light.text;
    ctx.lineWidth = 1;
    ctx.setLineDash(a.message ? [] : [3, 2]);
    ctx.stroke(new Path2D(`M${tail.x} ${tail.y}L${tip.x} ${tip.y}`));
    ctx.setLineDash([]);

    ctx.beginPath();
    ctx.arc(tail.x, tail.y, head / 2.5, 0, 2 * Math.PI);
    ctx.fill();

    ctx.save();
    ctx.translate(tip.x, tip.y);
    ctx.rotate(Math.atan2(tip.y - tail.y, tip.x - tail.x));
    ctx.fill(new Path2D(`M0 0l${-1.4 * head} ${-head / 2}v${head}z`));
    ctx.restore();
  }

  private rowAt(p: Point): JobRow | undefined {
    return this.job.rows[Math.floor((p.y - margin.top) / this.rowHeight)];
  }

  /** Returns the operation under the pointer, or a nearby one. */
  operationAt(p: Point, zoom: Zoom) {
    const time = zoom.time(p);
    let nearest: JobOperation | undefined;
    let least = zoom.timeOf(tolerance, p.width);
    for (const o of this.rowAt(p)?.operations ?? []) {
      const distance = Math.max(o.start - time, time - o.end, 0);
      if (distance < least) {
        nearest = o;
        least = distance;
      }
    }
    return nearest;
  }

  describe(p: Point, zoom: Zoom, groupName: (trace: number) => string) {
    const row = this.rowAt(p);
    if (row && p.x < zoom.left) return describeShares(row, this.shares[row.rank]);

    const time = zoom.time(p);
    const period = row?.periods.find((candidate) => contains(candidate, time));
    if (!row || !period) return;

    const lines = [
      `${processName(row)}: ${activities[period.activity]} for ${nanoseconds(period.end - period.start)}`,
    ];
    const o = this.operationAt(p, zoom);
    if (o)
      lines.push(
        `${nameOf(o)} in ${groupName(o.trace)}, ${exactBytes(o.bytes)}, ${nanoseconds(o.end - o.start)}`,
      );
    if (o?.wait) {
      const awaited = this.job.rows[o.wait.row];
      const name = awaited ? processName(awaited) : "an unknown process";
      lines.push(`longest wait: ${nanoseconds(o.wait.end - o.wait.start)} for ${name}`);
    }
    return lines.join("\n");
  }
}

function describeShares(row: JobRow, shares?: Shares) {
  if (!shares) return `${processName(row)}: its totals are unknown`;
  const parts = (["computing", "transferring", "waiting"] as const).map((a) => `${a} ${percent(shares[a])}`);
  return `${processName(row)}, in the ${seconds(shares.seconds)} since Join:\n${parts.join(", ")}`;
}

const contains = (i: Interval, time: number) => i.start <= time && time < i.end;
export const nameOf = (o: JobOperation) => (o.seq > 0 ? `${o.name} #${o.seq}` : o.name);
