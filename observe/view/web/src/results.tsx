// The Results tab. It only formats the figures that the server has read, and computes none.
import type { VNode } from "preact";
import { useMemo, useState } from "preact/hooks";
import type { Measurement, Source } from "./api";
import { algorithmBandwidth, busBandwidth, Chart, sizesOf, time, type Line, type Metric } from "./chart";
import { Alert, Card, Notes, Select, Swatch } from "./controls";
import { exactBytes } from "./format";
import { categoryColor } from "./theme";

const distinct = <T,>(values: T[]): T[] => [...new Set(values)];

/** Returns the lines of one collective. Those that differ only in their buffers share a label and a color. */
function linesOf(sources: Source[], collective: string): Line[] {
  const all = sources.flatMap(({ name, results }) =>
    (results?.series ?? [])
      .filter((s) => s.collective === collective)
      .map((s) => ({ ...s, label: `${name}: ${s.label}` })),
  );
  const labels = distinct(all.map((s) => s.label));
  return all.map((s) => ({ ...s, color: categoryColor(labels.indexOf(s.label), labels.length) }));
}

/**
 * Returns the measurement of a size, or else of the nearest size within 1%. arbench rounds a size down to whole
 * blocks, so an AllGather of 1 MiB has 1,048,572 bytes on three ranks. It belongs beside that on four ranks.
 */
function measurementAt(line: Line, size: number): Measurement | undefined {
  const distance = (m: Measurement): number => Math.abs(m.size - size);
  return line.points
    .filter((m) => distance(m) <= size / 100)
    .toSorted((a, b) => distance(a) - distance(b))[0];
}

export function ResultsView({ sources }: { sources: Source[] }): VNode {
  const collectives = distinct(sources.flatMap((s) => s.results?.series ?? []).map((s) => s.collective));
  return (
    <>
      {sources.map(({ name, results }) => (
        <>
          {results?.errors?.map((text) => (
            <Alert text={`${name}: ${text}`} />
          ))}
          <Notes texts={results?.notes?.map((text) => `${name}: ${text}`)} />
        </>
      ))}
      {collectives.length > 0 ? (
        <Measurements sources={sources} collectives={collectives} />
      ) : (
        <p class="empty">The run ended before its first measurement.</p>
      )}
    </>
  );
}

function Measurements({ sources, collectives }: { sources: Source[]; collectives: string[] }): VNode {
  const [collective, setCollective] = useState(collectives[0]);
  const [hidden, setHidden] = useState<Record<string, boolean>>({});
  const [chosenSize, setSize] = useState(-1);
  const [hoveredSize, setHoveredSize] = useState<number | undefined>(undefined);

  const lines = useMemo(() => linesOf(sources, collective), [sources, collective]);
  const visible = useMemo(() => lines.filter((line) => !hidden[line.label]), [lines, hidden]);
  const sizes = sizesOf(lines);
  const size = sizes.includes(chosenSize) ? chosenSize : sizesOf(lines.slice(0, 1)).at(-1)!;
  const tableSize = hoveredSize ?? size;

  const chart = (metric: Metric): VNode | false =>
    lines.some((line) => line.points.some((m) => m.size > 0 && metric.value(m) !== null)) && (
      <Card title={metric.name}>
        <Chart lines={visible} metric={metric} onHover={setHoveredSize} onClick={setSize} />
      </Card>
    );
  return (
    <>
      <div class="toolbar">
        <Select label="Collective" value={collective} options={collectives} onChange={setCollective} />
        <Select label="Size" value={size} options={sizes} format={exactBytes} onChange={setSize} />
        <small class="end">
          {lines.some((line) => line.buffers) && "Dashed lines and hollow points are out-of-place."}
          {sizes[0] === 0 && " A chart has no place for 0 B, so only the table shows it."}
        </small>
      </div>
      <div class="columns narrow">{[busBandwidth, algorithmBandwidth, time].map(chart)}</div>
      <Card title={`At ${exactBytes(tableSize)}`} note="Click a name to hide its lines.">
        <Table
          lines={lines}
          size={tableSize}
          hidden={hidden}
          onToggle={(label) => setHidden({ ...hidden, [label]: !hidden[label] })}
        />
        <small>
          The algorithms that auto selected, the passes of --repeats, percentiles, CPU times, stages and the
          errors of quantized sums are only in the file.
        </small>
      </Card>
    </>
  );
}

/** The metrics in the order of arbench's table. */
const columns: Metric[] = [time, algorithmBandwidth, busBandwidth];

function cellsOf(m?: Measurement): VNode[] {
  if (!m) return [<td colSpan={columns.length + 2}>not measured at this size</td>];

  const figures = columns.map((metric) => {
    const value = metric.value(m);
    return value === null ? "–" : metric.format(value);
  });
  return [exactBytes(m.size), ...figures, m.nwrong ?? "–"].map((text) => <td>{text}</td>);
}

interface TableProps {
  lines: Line[];
  size: number;
  hidden: Record<string, boolean>;
  onToggle: (label: string) => void;
}

function Table({ lines, size, hidden, onToggle }: TableProps): VNode {
  return (
    <table class="list">
      <tr>
        {["Run", "Buffers", "Size", ...columns.map((metric) => metric.name), "Wrong elements"].map((name) => (
          <th>{name}</th>
        ))}
      </tr>
      {lines.map((line) => (
        <tr>
          <td>
            <button aria-pressed={!hidden[line.label]} onClick={() => onToggle(line.label)}>
              <Swatch color={line.color} label={line.label} />
            </button>
          </td>
          <td>{line.buffers ?? "–"}</td>
          {cellsOf(measurementAt(line, size))}
        </tr>
      ))}
    </table>
  );
}
