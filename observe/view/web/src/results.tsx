import { useContext, useLayoutEffect, useMemo, useState } from "preact/hooks";
import uPlot from "uplot";
import type { Series, Source } from "./api";
import { Card, Select, Swatch } from "./controls";
import { bytes, nanoseconds, round } from "./format";
import { useWidth } from "./hooks";
import { categoryColor, font, ThemeContext } from "./theme";

type Line = Series & { color: string };
type Metric = {
  /** Returns null if the line has no such value. */
  value: (line: Line, size: number) => number | null;
  format: (y: number) => string;
  scale: uPlot.Scale;
};

const logarithmic = 3; // uPlot's Scale.Distr
const bandwidth: Metric = {
  value: ({ times }, size) => (times[size] ? size / times[size] / 1e3 : null),
  format: (y) => `${round(y)} GB/s`,
  scale: { range: (_, __, max) => [0, max * 1.05] },
};
const busBandwidth: Metric = {
  ...bandwidth,
  value: (line, size) =>
    line.busFactor && line.times[size] ? line.busFactor * bandwidth.value(line, size)! : null,
};
const latency: Metric = {
  value: ({ times }, size) => (times[size] ? times[size] * 1e3 : null),
  format: nanoseconds,
  scale: { distr: logarithmic },
};

const sizesOf = (lines: Line[]) =>
  [...new Set(lines.flatMap((line) => Object.keys(line.times).map(Number)))].sort((a, b) => a - b);

export function ResultsView({ sources }: { sources: Source[] }) {
  const all = sources.flatMap(({ name, series = [] }) =>
    series.map((s) => ({ ...s, label: `${name}: ${s.label}` })),
  );
  const [collective, setCollective] = useState(all[0].collective);
  const [hidden, setHidden] = useState<Record<string, boolean>>({});
  const [chosenSize, setSize] = useState(0);
  const lines = all
    .filter((s) => s.collective === collective)
    .map((s, i, { length }) => ({ ...s, color: categoryColor(i, length) }));
  const visible = useMemo(() => lines.filter((line) => !hidden[line.label]), [sources, collective, hidden]);
  const sizes = sizesOf(lines);
  const size = sizes.includes(chosenSize) ? chosenSize : sizesOf(lines.slice(0, 1)).at(-1)!;
  const row = (line: Line) => (
    <tr>
      <td>
        <button
          aria-pressed={!hidden[line.label]}
          onClick={() => setHidden({ ...hidden, [line.label]: !hidden[line.label] })}
        >
          <Swatch color={line.color} label={line.label} />
        </button>
      </td>
      {[busBandwidth, bandwidth, latency].map((metric) => {
        const value = metric.value(line, size);
        return <td>{value === null ? "–" : metric.format(value)}</td>;
      })}
    </tr>
  );
  return (
    <>
      <div class="toolbar">
        <Select
          label="Collective"
          value={collective}
          options={[...new Set(all.map((s) => s.collective))]}
          onChange={setCollective}
        />
        <Select label="Size" value={size} options={sizes} format={bytes} onChange={setSize} />
      </div>
      <div class="columns narrow">
        {lines.some((line) => line.busFactor > 0) && (
          <Card title="Bus bandwidth" note="as in nccl-tests">
            <Chart lines={visible} metric={busBandwidth} onHover={setSize} />
          </Card>
        )}
        <Card title="Algorithm bandwidth" note="size / time">
          <Chart lines={visible} metric={bandwidth} onHover={setSize} />
        </Card>
        <Card title="Latency" note="time per operation">
          <Chart lines={visible} metric={latency} onHover={setSize} />
        </Card>
      </div>
      <Card title={`At ${bytes(size)}`} note="Click a name to hide its line.">
        <table class="list">
          <tr>
            <th />
            <th>Bus bandwidth</th>
            <th>Algorithm bandwidth</th>
            <th>Latency</th>
          </tr>
          {lines.map(row)}
        </table>
      </Card>
    </>
  );
}

/** Plots a metric over the base-2 logarithm of the size. */
function Chart({
  lines,
  metric,
  onHover,
}: {
  lines: Line[];
  metric: Metric;
  onHover: (size: number) => void;
}) {
  const theme = useContext(ThemeContext);
  const [ref, width] = useWidth();
  useLayoutEffect(() => {
    if (width === 0 || lines.length === 0) return;
    const sizes = sizesOf(lines);
    const columns = lines.map((line) => sizes.map((size) => metric.value(line, size)));
    const axis = (format: Metric["format"]): uPlot.Axis => ({
      font,
      stroke: theme.muted,
      grid: { stroke: theme.line, width: 1 },
      ticks: { show: false },
      values: (_, ticks) => ticks.map((v) => (v === null ? "" : format(v))),
    });
    const options: uPlot.Options = {
      width,
      height: 380,
      legend: { show: false },
      scales: { x: { time: false, range: (_, min, max) => [min - 0.3, max + 0.3] }, y: metric.scale },
      axes: [
        { ...axis((x) => bytes(2 ** x)), incrs: [1, 2, 4, 5, 10, 20], space: 64, size: 24 },
        { ...axis(metric.format), size: 76 },
      ],
      series: [
        {},
        ...lines.map(({ color }) => ({
          stroke: color,
          width: 2,
          spanGaps: true,
          points: { show: true, size: 7, fill: color },
        })),
      ],
      hooks: { setCursor: [({ cursor }) => typeof cursor.idx === "number" && onHover(sizes[cursor.idx])] },
    };
    const plot = new uPlot(options, [sizes.map(Math.log2), ...columns], ref.current!);
    return () => plot.destroy();
  }, [lines, metric, theme, width]);
  return <div ref={ref} />;
}
