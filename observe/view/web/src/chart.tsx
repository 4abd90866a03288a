// Plots benchmark results over the size.
import type { VNode } from "preact";
import { useContext, useLayoutEffect } from "preact/hooks";
import uPlot from "uplot";
import type { Measurement, Series } from "./api";
import { exactBytes, nanoseconds, round } from "./format";
import { useWidth } from "./hooks";
import { font, ThemeContext } from "./theme";

export type Line = Series & { color: string };
export interface Metric {
  name: string;
  /** Returns null if the value is not defined. */
  value: (m: Measurement) => number | null;
  format: (y: number) => string;
  scale: uPlot.Scale;
}

const digits = 4;
const logarithmic = 3; // uPlot's Scale.Distr

export const algorithmBandwidth: Metric = {
  name: "Algorithm bandwidth",
  value: (m) => m.alg_bw,
  format: (y) => `${round(y, digits)} GB/s`,
  scale: { range: (_, __, max) => [0, max * 1.05] },
};
export const busBandwidth: Metric = { ...algorithmBandwidth, name: "Bus bandwidth", value: (m) => m.bus_bw };
export const time: Metric = {
  name: "Time",
  value: (m) => m.time,
  format: (micros) => nanoseconds(1e3 * micros, digits),
  scale: { distr: logarithmic },
};

/** Returns the sizes that any of the lines has, in ascending order. */
export const sizesOf = (lines: Line[]): number[] =>
  [...new Set(lines.flatMap((line) => line.points.map((m) => m.size)))].toSorted((a, b) => a - b);

/** Returns the values of a line. It omits those for which uPlot finds no ticks, as in a damaged file. */
function valuesOf(line: Line, metric: Metric, sizes: number[]): (number | null)[] {
  const bySize = new Map(line.points.map((m) => [m.size, metric.value(m)]));
  return sizes.map((size) => bySize.get(size) ?? 0).map((y) => (y >= 1e-9 && y <= 1e12 ? y : null));
}

/** Returns the range and the ticks for the ascending base-2 logarithms of the sizes. */
function sizeAxis(logarithms: number[]): { range: [number, number]; splits?: number[] } {
  const first = logarithms[0];
  const last = logarithms.at(-1)!;
  if (last - first >= 1) return { range: [first - 0.3, last + 0.3] };

  // There may be no power of two between sizes that are so close, so the outer ones get the ticks.
  const padding = 0.25 * (last - first) || 1;
  return { range: [first - padding, last + padding], splits: [...new Set([first, last])] };
}

interface Props {
  lines: Line[];
  metric: Metric;
  /** Receives the size under the pointer, or undefined when the pointer leaves. */
  onHover: (size?: number) => void;
  onClick: (size: number) => void;
}

/** Plots a metric over the base-2 logarithm of the size. */
export function Chart({ lines, metric, onHover, onClick }: Props): VNode {
  const theme = useContext(ThemeContext);
  const [ref, width] = useWidth();
  useLayoutEffect(() => {
    const sizes = sizesOf(lines).filter((size) => size > 0);
    if (width === 0 || sizes.length === 0) return;

    const logarithms = sizes.map(Math.log2);
    const { range, splits } = sizeAxis(logarithms);
    const axis = (format: Metric["format"]): uPlot.Axis => ({
      font,
      stroke: theme.muted,
      grid: { stroke: theme.line, width: 1 },
      ticks: { show: false },
      values: (_, ticks) => ticks.map((v) => (v === null ? "" : format(v))),
    });
    const xAxis: uPlot.Axis = {
      ...axis((x) => exactBytes(Math.round(2 ** x))),
      ...(splits ? { splits } : { incrs: [1, 2, 4, 5, 10, 20] }),
      space: 64,
      size: 24,
    };

    const sizeAt = ({ cursor }: uPlot): number | undefined =>
      typeof cursor.idx === "number" ? sizes[cursor.idx] : undefined;
    const options: uPlot.Options = {
      width,
      height: 380,
      legend: { show: false },
      scales: { x: { time: false, range: () => range }, y: metric.scale },
      axes: [xAxis, { ...axis(metric.format), size: 84 }],
      series: [
        {},
        ...lines.map(({ color, buffers }) => ({
          stroke: color,
          width: 2,
          dash: buffers === "out-of-place" ? [6, 5] : undefined,
          spanGaps: true,
          points: { show: true, size: 7, fill: buffers === "out-of-place" ? theme.card : color },
        })),
      ],
      hooks: { setCursor: [(plot) => onHover(sizeAt(plot))] },
    };
    const values = lines.map((line) => valuesOf(line, metric, sizes));
    const plot = new uPlot(options, [logarithms, ...values], ref.current!);
    plot.over.addEventListener("click", () => {
      const size = sizeAt(plot);
      if (size !== undefined) onClick(size);
    });
    return () => {
      plot.destroy();
      onHover(undefined);
    };
  }, [lines, metric, theme, width]);
  return <div ref={ref} />;
}
