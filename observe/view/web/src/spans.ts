// Decodes and draws the spans of one collective. encodeTimeline in excerpt.go defines the format.
import { parseJSON, type Analysis, type Process } from "./api";
import {
  drawRowLabels,
  drawText,
  hatching,
  margin,
  strokeOutlined,
  type Point,
  type Surface,
} from "./canvas";
import { bytes, clamp, nanoseconds, nanosecondUnits } from "./format";
import { memberName } from "./identity";
import { stageColor } from "./theme";
import { drawTimeAxis, type Zoom } from "./zoom";

type Track = { stage: string; first: number; count: number };
type Row = {
  rank: number;
  absence?: string;
  start: number;
  end: number;
  unknownUntil: number;
  tracks: Track[];
};

const spanSize = 20;

export class Spans {
  readonly count: number;
  readonly rows: Row[];
  readonly stages: string[];
  readonly rowHeight: number;
  private readonly data: DataView;

  constructor(
    buffer: ArrayBuffer,
    private readonly members: Process[],
  ) {
    this.count = new DataView(buffer).getUint32(0, true);
    this.data = new DataView(buffer, 4);
    this.rows = parseJSON(buffer.slice(4 + this.count * spanSize));
    this.stages = [...new Set(this.rows.flatMap((row) => row.tracks.map((track) => track.stage)))];
    this.rowHeight = Math.min(
      clamp(440 / this.rows.length, 16, 28 * Math.max(this.stages.length, 1)),
      8000 / this.rows.length,
    );
  }

  private start(i: number) {
    return this.data.getFloat64(i * spanSize, true);
  }

  private end(i: number) {
    return this.start(i) + this.data.getFloat32(i * spanSize + 8, true);
  }

  /** Returns the first span of a track that ends at or after time. */
  private search(track: Track, time: number) {
    let [lo, hi] = [track.first, track.first + track.count];
    while (lo < hi) {
      const middle = (lo + hi) >> 1;
      if (this.end(middle) < time) lo = middle + 1;
      else hi = middle;
    }
    return lo;
  }

  /** Returns the vertical position at a fractional row index. */
  private y(index: number) {
    return margin.top + index * this.rowHeight;
  }

  /** Positions the tracks of a row. Each stage gets the same height. */
  private layout(index: number) {
    const stageHeight = (0.84 * this.rowHeight) / this.stages.length;
    return this.stages.flatMap((stage, k) => {
      const tracks = this.rows[index].tracks.filter((track) => track.stage === stage);
      const height = stageHeight / tracks.length;
      return tracks.map((track, i) => ({
        track,
        height,
        top: this.y(index + 0.08) + k * stageHeight + i * height,
      }));
    });
  }

  draw(s: Surface, zoom: Zoom, criticalPath: Analysis["path"]) {
    drawRowLabels(
      s,
      this.rows.map((row, i) => [memberName(this.members, row.rank), this.y(i + 0.5)]),
      zoom.left,
    );
    drawTimeAxis(s, zoom, nanosecondUnits);
    this.rows.forEach((row, i) => {
      this.drawBackground(s, zoom, row, i);
      for (const { track, top, height } of this.layout(i))
        this.drawTrack(s, zoom, track, top, height > 3 ? height - 1 : height);
    });
    this.drawPath(s, zoom, criticalPath);
  }

  /** Shades the time in the call, and hatches the part of it whose spans are missing. */
  private drawBackground(s: Surface, zoom: Zoom, row: Row, index: number) {
    const fill = (style: string | CanvasPattern, [left, right]: number[]) => {
      s.ctx.fillStyle = style;
      s.ctx.fillRect(left, this.y(index + 0.04), right - left, 0.92 * this.rowHeight);
    };

    if (row.absence) {
      if (row.absence.startsWith("unknown")) fill(hatching(s), [0, s.width]);
      drawText(s, [row.absence], zoom.left, s.width, this.y(index + 0.5), s.theme.text);
      return;
    }
    fill(`${s.theme.muted}20`, zoom.extent(row, s.width));
    if (row.unknownUntil > 0)
      fill(hatching(s), zoom.extent({ start: row.start, end: row.unknownUntil }, s.width));
  }

  /** Draws a track, merging neighboring spans that are too short to tell apart. */
  private drawTrack({ ctx, width }: Surface, zoom: Zoom, track: Track, top: number, height: number) {
    ctx.fillStyle = stageColor(track.stage);
    let [left, right] = [0, 0];
    const flush = () =>
      ctx.fillRect(Math.floor(left), top, Math.max(Math.floor(right) - Math.floor(left) - 1, 1), height);
    for (let i = this.search(track, zoom.start); i < track.first + track.count && right < width; i++) {
      const from = Math.max(zoom.x(this.start(i), width), 0);
      const to = Math.min(zoom.x(this.end(i), width), width);
      if (to - right > 2) {
        flush();
        left = from;
      }
      right = to;
    }
    flush();
  }

  private drawPath(s: Surface, zoom: Zoom, events: Analysis["path"]) {
    const middle = new Map(this.rows.map((row, i) => [row.rank, this.y(i + 0.5)]));
    const path = new Path2D();
    events.forEach(([time, rank], i) => {
      const straight = events[i - 1]?.[1] === rank && events[i + 1]?.[1] === rank;
      if (!straight) path.lineTo(zoom.x(time, s.width), middle.get(rank)!);
    });
    strokeOutlined(s, path, s.theme.alert, 2);
  }

  describe(p: Point, time: number) {
    const index = Math.floor((p.y - margin.top) / this.rowHeight);
    const row = this.rows[index];
    if (!row) return;
    const call = `${memberName(this.members, row.rank)}: ${row.absence ?? `${nanoseconds(row.end - row.start)} in the call`}`;
    const track = this.layout(index).find(({ top, height }) => p.y >= top && p.y < top + height)?.track;
    if (!track) return call;
    const i = this.search(track, time);
    if (i === track.first + track.count || this.start(i) > time) return call;
    const size = this.data.getFloat32(i * spanSize + 12, true);
    const peer = this.data.getInt32(i * spanSize + 16, true);
    const details = [
      nanoseconds(this.end(i) - this.start(i)),
      size > 0 && bytes(size),
      peer >= 0 && `with ${memberName(this.members, peer)}`,
    ];
    return `${call}\n${track.stage}: ${details.filter(Boolean).join(", ")}`;
  }
}
