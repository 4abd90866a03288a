// Draws one step of a plan: a row per rank, a cell per chunk and an arrow per transfer.
import type { Plan, Process, Transfer, Update } from "./api";
import { drawLabel, drawRowLabels, margin, strokeOutlined, type Point, type Surface } from "./canvas";
import { clamp, runsOf } from "./format";
import { numberOf } from "./identity";
import { categoryColor, themes } from "./theme";

type Cells = (Update | undefined)[];

/** Returns the contents of the cells after a step. */
export function cellsAfter(plan: Plan, step: number) {
  const cells: Cells = Array.from({ length: plan.ranks * plan.chunks });
  for (const round of plan.rounds.slice(0, step + 1)) {
    for (const update of round.updates) cells[update.cell] = update;
  }
  return cells;
}

type Layout = ReturnType<typeof layout>;

/** The width of the column of hosts, to the right of the cells. */
export const hostsWidth = 100;

/** Returns the pitch (dx, dy) and the size (w, h) of the cells. */
function layout(plan: Plan, width: number) {
  const dx = Math.floor((width - margin.left - hostsWidth) / plan.chunks);
  const dy = clamp(Math.floor(520 / plan.ranks), 10, 84);
  return { dx, dy, w: dx - clamp(Math.round(dx / 10), 2, 24), h: dy > 24 ? Math.round(dy * 0.52) : dy - 2 };
}

export function gridHeight(plan: Plan) {
  const { dy, h } = layout(plan, 0);
  return margin.top + (plan.ranks - 1) * dy + h + 8;
}

export function cellAt(plan: Plan, p: Point) {
  const { dx, dy } = layout(plan, p.width);
  const rank = Math.floor((p.y - margin.top) / dy);
  const chunk = Math.floor((p.x - margin.left) / dx);
  return rank >= 0 && rank < plan.ranks && chunk >= 0 && chunk < plan.chunks ? { rank, chunk } : undefined;
}

export function drawGrid(s: Surface, plan: Plan, members: Process[], cells: Cells, transfers: Transfer[]) {
  const l = layout(plan, s.width);
  drawHosts(s, plan, l, members);
  drawRowLabels(
    s,
    Array.from({ length: plan.ranks }, (_, r) => [
      `rank ${numberOf(members, r)}`,
      margin.top + r * l.dy + l.h / 2,
    ]),
  );
  for (let c = 0; c < plan.chunks; c += Math.ceil(30 / l.dx)) {
    drawLabel(s, l.dx > 70 ? `chunk ${c}` : `${c}`, margin.left + c * l.dx + l.w / 2, 9, "center");
  }
  s.ctx.translate(margin.left, margin.top);
  drawCells(s, plan, l, cells);
  labelInputs(s, plan, l, members, cells);
  for (const t of transfers) drawArrow(s, plan, l, t);
}

/** Draws a named box behind each run of consecutive ranks that are on one host. */
function drawHosts({ ctx, theme, width }: Surface, plan: Plan, { dy, h }: Layout, members: Process[]) {
  const padding = Math.min((dy - h) / 2 - 0.5, 7);
  for (const [lo, hi] of plan.hosts.flatMap(runsOf)) {
    const top = margin.top + lo * dy - padding;
    const height = (hi - 1 - lo) * dy + h + 2 * padding;
    ctx.fillStyle = theme.page;
    ctx.strokeStyle = theme.line;
    ctx.beginPath();
    ctx.roundRect(0.5, top, width - 1, height, padding);
    ctx.fill();
    ctx.stroke();

    ctx.fillStyle = theme.muted;
    ctx.textAlign = "center";
    ctx.fillText(members[lo].host ?? "", width - hostsWidth / 2, top + height / 2, hostsWidth - 8);
  }
}

/** Converts CSS colors to pixels. */
function pixelsOf(colors: string[]) {
  const ctx = new OffscreenCanvas(colors.length, 1).getContext("2d", { willReadFrequently: true })!;
  colors.forEach((color, i) => {
    ctx.fillStyle = color;
    ctx.fillRect(i, 0, 1, 1);
  });
  return new Uint32Array(ctx.getImageData(0, 0, colors.length, 1).data.buffer);
}

/**
 * Draws the cells. In a reduction, each cell has one stripe for every rank's input. There can be 262,144
 * stripes, so each rank is one line of pixels, and one more for the underlines, stretched to its height.
 */
function drawCells({ ctx, theme }: Surface, plan: Plan, { dx, dy, w, h }: Layout, cells: Cells) {
  const rankColors = Array.from({ length: plan.ranks }, (_, rank) => categoryColor(rank, plan.ranks));
  const [empty, underline, ...colors] = pixelsOf([theme.line, theme.text, ...rankColors]);
  const image = new ImageData(plan.chunks * dx, 2 * plan.ranks);
  const pixels = new Uint32Array(image.data.buffer);
  const underlines = pixels.subarray(pixels.length / 2);
  const stripe = w / plan.ranks;
  for (let i = 0, left = 0; i < cells.length; i++, left += dx) {
    pixels.fill(empty, left, left + w);
    if (cells[i]?.final) underlines.fill(underline, left, left + w);
    for (const [lo, hi] of cells[i]?.inputs ?? []) {
      if (!plan.reduces) {
        pixels.fill(colors[lo], left, left + w);
        continue;
      }
      for (let x = Math.floor(lo * stripe); x < Math.min(hi * stripe, w); x++) {
        pixels[left + x] = colors[Math.max(Math.floor(x / stripe), lo)];
      }
    }
  }
  const lines = new OffscreenCanvas(image.width, image.height);
  lines.getContext("2d")!.putImageData(image, 0, 0);
  ctx.imageSmoothingEnabled = false;
  const stretch = (line: number, top: number, height: number) =>
    ctx.drawImage(lines, 0, line, image.width, 1, 0, top, image.width, height);
  const bar = clamp(Math.round(h / 12), 1, 4);
  for (let rank = 0; rank < plan.ranks; rank++) {
    stretch(rank, rank * dy, h);
    stretch(plan.ranks + rank, rank * dy + h - bar, bar);
  }
}

/** Numbers the inputs if there is room. */
function labelInputs(
  { ctx }: Surface,
  plan: Plan,
  { dx, dy, w, h }: Layout,
  members: Process[],
  cells: Cells,
) {
  const stripe = plan.reduces ? w / plan.ranks : w;
  if (stripe < 16 || h < 14) return;
  ctx.fillStyle = themes.light.text;
  ctx.textAlign = "center";
  for (const { cell, inputs } of cells.filter((c) => c !== undefined)) {
    const x = (cell % plan.chunks) * dx + stripe / 2;
    const y = Math.floor(cell / plan.chunks) * dy + h / 2;
    for (const [lo, hi] of inputs) {
      for (let rank = lo; rank < hi; rank++)
        ctx.fillText(numberOf(members, rank), plan.reduces ? x + rank * stripe : x, y);
    }
  }
}

function drawArrow(s: Surface, plan: Plan, { dx, dy, w, h }: Layout, t: Transfer) {
  const direction = Math.sign(t.to - t.from);
  const left = t.lo * dx;
  const width = (t.hi - t.lo - 1) * dx + w;
  const x = left + (width * (t.from + 0.2 + (0.6 * (t.to + 0.5)) / plan.ranks)) / plan.ranks;
  const large = dy > 24;
  const inset = large ? (direction * h) / 2 : 0;
  const tail = t.from * dy + h / 2 + inset;
  const tip = t.to * dy + h / 2 - inset;
  const head = clamp(dy / 12, 3, 6);
  const color = t.reduces ? s.theme.alert : s.theme.text;
  const path = new Path2D(
    `M${x} ${tail}V${tip}m${-head} ${-direction * head * 1.5}L${x} ${tip}l${head} ${-direction * head * 1.5}`,
  );
  if (large) {
    path.rect(left - 2, t.to * dy - 2, width + 4, h + 4);
    strokeOutlined(s, path, color, 2);
  } else {
    s.ctx.strokeStyle = color;
    s.ctx.stroke(path);
  }
}
