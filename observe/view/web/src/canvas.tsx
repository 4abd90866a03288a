import { useContext, useLayoutEffect, useRef } from "preact/hooks";
import { clamp } from "./format";
import { useWidth } from "./hooks";
import { font, ThemeContext, type Theme } from "./theme";

export type Context = CanvasRenderingContext2D;
/** A canvas to draw on. Lengths are in CSS pixels. */
export type Surface = { ctx: Context; width: number; height: number; theme: Theme };
/** A position on a canvas of the given width. */
export type Point = { x: number; y: number; width: number };

interface Props {
  label: string;
  height: number;
  minWidth?: number;
  draw: (surface: Surface) => void;
  tooltip: (p: Point) => string | undefined;
  onClick?: (p: Point) => void;
  onDrag?: (p: Point, dx: number) => void;
  onWheel?: (p: Point, e: WheelEvent) => void;
}

/** A canvas that fills its parent's width and is drawn on every render. */
export function Canvas(props: Props) {
  const theme = useContext(ThemeContext);
  const [frame, available] = useWidth();
  const canvas = useRef<HTMLCanvasElement>(null);
  const tip = useRef<HTMLDivElement>(null);
  const drag = useRef({ from: 0, last: 0 });
  const width = Math.max(available, props.minWidth ?? 0);
  const height = Math.ceil(props.height);

  useLayoutEffect(() => {
    if (available === 0) return;
    const ctx = canvas.current!.getContext("2d")!;
    ctx.canvas.width = width * devicePixelRatio;
    ctx.canvas.height = height * devicePixelRatio;
    ctx.scale(devicePixelRatio, devicePixelRatio);
    ctx.font = font;
    ctx.textBaseline = "middle";
    props.draw({ ctx, width, height, theme });
    tip.current!.textContent = "";
  });

  const point = (e: MouseEvent) => ({ x: e.offsetX, y: e.offsetY, width });
  const move = (e: PointerEvent) => {
    if (e.buttons === 1) props.onDrag?.(point(e), e.clientX - drag.current.last);
    drag.current.last = e.clientX;
    const box = tip.current!;
    box.textContent = props.tooltip(point(e)) ?? "";
    box.style.left = `${Math.min(e.clientX + 12, innerWidth - box.offsetWidth - 20)}px`;
    box.style.top = `${e.clientY + 16}px`;
  };
  return (
    <div class="canvas" ref={frame}>
      <canvas
        ref={canvas}
        role="img"
        aria-label={props.label}
        style={{ width: `${width}px`, height: `${height}px` }}
        onPointerDown={(e) => (drag.current = { from: e.clientX, last: e.clientX })}
        onPointerMove={move}
        onPointerLeave={() => tip.current?.replaceChildren()}
        onClick={(e) => Math.abs(e.clientX - drag.current.from) < 4 && props.onClick?.(point(e))}
        onWheel={(e) => props.onWheel?.(point(e), e)}
      />
      <div class="tooltip" ref={tip} />
    </div>
  );
}

/** The space for labels to the left of a chart and above it. */
export const margin = { left: 68, top: 24 };

export function drawLabel(
  { ctx, theme }: Surface,
  text: string,
  x: number,
  y: number,
  align: CanvasTextAlign,
) {
  ctx.fillStyle = theme.muted;
  ctx.textAlign = align;
  ctx.fillText(text, x, y, align === "right" ? x : undefined);
}

/** Returns the left margin that a chart with these row labels needs. Very long labels are condensed. */
export function labelWidth(labels: string[]) {
  const characterWidth = 7.5;
  const longest = labels.reduce((most, label) => Math.max(most, label.length), 0);
  return clamp(Math.round(12 + characterWidth * longest), margin.left, 240);
}

/** Centers the first of the choices that fits between left and right, if any does. */
export function drawText(
  { ctx }: Surface,
  choices: string[],
  left: number,
  right: number,
  y: number,
  color: string,
) {
  const padding = 6;
  const text = choices.find((choice) => ctx.measureText(choice).width + padding <= right - left);
  if (!text) return;
  ctx.fillStyle = color;
  ctx.textAlign = "center";
  ctx.fillText(text, (left + right) / 2, y);
}

/** Returns the fill for missing data. */
export function hatching({ ctx, theme }: Surface) {
  const size = 8;
  const tile = new OffscreenCanvas(size, size).getContext("2d", { willReadFrequently: true })!;
  tile.fillStyle = `${theme.muted}80`;
  for (let i = 0; i < size; i++) tile.fillRect(i, size - 1 - i, 1, 1);
  return ctx.createPattern(tile.canvas, "repeat")!;
}

/** Labels rows, skipping labels that would overlap. */
export function drawRowLabels(s: Surface, labels: [text: string, y: number][], left = margin.left) {
  let last = -Infinity;
  for (const [text, y] of labels) {
    if (y - last < 15) continue;
    drawLabel(s, text, left - 10, y, "right");
    last = y;
  }
}

/** Strokes a path with an outline that separates it from any background. */
export function strokeOutlined({ ctx, theme }: Surface, path: Path2D, color: string, width: number) {
  ctx.lineJoin = "round";
  ctx.strokeStyle = theme.card;
  ctx.lineWidth = width + 2;
  ctx.stroke(path);
  ctx.strokeStyle = color;
  ctx.lineWidth = width;
  ctx.stroke(path);
}
