import { useState } from "preact/hooks";
import type { Interval } from "./api";
import { drawLabel, margin, type Point, type Surface } from "./canvas";
import { clamp, round, unitOf, type Units } from "./format";
import { useKeys } from "./hooks";

export type Zoom = ReturnType<typeof useZoom>;

/** Holds the visible part of a time axis from 0 to end. The plot area begins left pixels from the edge. */
export function useZoom(end: number, left = margin.left) {
  const total = Math.max(end, 1);
  const [[start, length], setVisible] = useState([0, total]);
  const show = (from: number, span: number) => setVisible([clamp(from, 0, total - span), span]);
  const pan = (fraction: number) => show(start + fraction * length, length);
  const scale = (factor: number, pivot = 0.5) => {
    const span = clamp(length * factor, total / 1e6, total);
    show(start + pivot * (length - span), span);
  };

  const fraction = (p: Point) => (p.x - left) / (p.width - left);
  const x = (time: number, width: number) => left + ((time - start) / length) * (width - left);
  return {
    left,
    start,
    length,
    pan,
    scale,
    reset: () => show(0, total),
    x,
    /** Returns the ends of an interval in pixels, limited to the canvas. */
    extent: (i: Interval, width: number) => [
      clamp(x(i.start, width), 0, width),
      clamp(x(i.end, width), 0, width),
    ],
    time: (p: Point) => start + fraction(p) * length,
    /** Converts a distance in pixels to a duration. */
    timeOf: (pixels: number, width: number) => (pixels * length) / (width - left),
    gestures: {
      onDrag: (p: Point, dx: number) => pan(-dx / (p.width - left)),
      onWheel: (p: Point, e: WheelEvent) => {
        if (!e.ctrlKey && !e.metaKey) return;
        e.preventDefault();
        scale(Math.exp(clamp(e.deltaY, -40, 40) / 100), fraction(p));
      },
    },
  };
}

/** Binds the keys that zoom and pan. Only one chart of a tab may have them. */
export function useZoomKeys(zoom: Zoom) {
  useKeys({
    "+": () => zoom.scale(0.5),
    "=": () => zoom.scale(0.5),
    "-": () => zoom.scale(2),
    "0": zoom.reset,
    ArrowLeft: () => zoom.pan(-0.2),
    ArrowRight: () => zoom.pan(0.2),
  });
}

export const ZoomButtons = ({ zoom }: { zoom: Zoom }) => (
  <span class="row end">
    <small>Ctrl+scroll to zoom, drag to pan</small>
    <button aria-label="Zoom out" title="Zoom out" onClick={() => zoom.scale(2)}>
      −
    </button>
    <button aria-label="Zoom in" title="Zoom in" onClick={() => zoom.scale(0.5)}>
      +
    </button>
    <button title="Show all" onClick={zoom.reset}>
      Fit
    </button>
  </span>
);

/** Draws the time axis and its grid, and clips further drawing to the plot area. */
export function drawTimeAxis(s: Surface, zoom: Zoom, units: Units) {
  const end = zoom.start + zoom.length;
  const [unit, name] = unitOf(end / 2, units);
  const least = (zoom.length / unit) * (80 / s.width);
  const step = [1, 2, 5, 10].map((k) => k * 10 ** Math.floor(Math.log10(least))).find((k) => k >= least)!;
  for (let i = Math.ceil(zoom.start / unit / step); i * step * unit < end; i++) {
    const x = Math.round(zoom.x(i * step * unit, s.width));
    if (x < s.width - 24) drawLabel(s, `${round(i * step, 10)} ${name}`, x, 9, "center");
    s.ctx.fillStyle = s.theme.line;
    s.ctx.fillRect(x, margin.top - 5, 1, s.height);
  }
  s.ctx.beginPath();
  s.ctx.rect(zoom.left, 0, s.width, s.height);
  s.ctx.clip();
}

export function drawCursor({ ctx, theme, width, height }: Surface, zoom: Zoom, time: number) {
  const x = Math.min(Math.round(zoom.x(time, width)), width - 1);
  ctx.fillStyle = theme.accent;
  ctx.fillRect(x - 1, margin.top - 5, 2, height);
  ctx.fill(new Path2D(`M${x - 5} ${margin.top - 8}h10l-5 7z`));
}
