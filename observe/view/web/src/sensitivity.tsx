import type { Analysis, Gain, Process } from "./api";
import { Card } from "./controls";
import { nanoseconds, percent } from "./format";
import { numberOf } from "./identity";

const maxRanks = 16;
/** The share of the time saved if one resource accounts for all of it. */
const maxGain = 1 - 1 / 1.1;

export function Sensitivity({
  analysis,
  duration,
  members,
}: {
  analysis: Analysis;
  duration: number;
  members: Process[];
}) {
  const { gains, path, unknown } = analysis;
  const number = (rank: number) => numberOf(members, rank);
  const nameOf = (g: Gain) =>
    g.from === g.to ? `rank ${number(g.from)}` : `link ${number(g.from)} → ${number(g.to)}`;
  const byGain = [...new Set([...gains.flatMap((g) => [g.from, g.to]), ...members.keys()])];
  const shown = byGain.slice(0, maxRanks).toSorted((a, b) => a - b);
  const [arrival, firstRank] = path[0];
  const cell = (from: number, to: number) => {
    const gain = gains.find((g) => g.from === from && g.to === to);
    if (!gain) return <td />;
    const share = gain.saved / duration;
    const background = `color-mix(in srgb, var(--alert) ${percent(0.75 * Math.sqrt(share / maxGain))}, var(--page))`;
    return (
      <td style={{ background }} title={`${nameOf(gain)}: ${nanoseconds(gain.saved)}`}>
        {(100 * share).toFixed(1)}
      </td>
    );
  };
  return (
    <div class="columns">
      <Card title="Sensitivity" note="estimated % of the time saved if 10% faster">
        <table class="heat">
          <tr>
            <td />
            {shown.map((to) => (
              <th scope="col">{number(to)}</th>
            ))}
          </tr>
          {shown.map((from) => (
            <tr>
              <th scope="row">{number(from)}</th>
              {shown.map((to) => cell(from, to))}
            </tr>
          ))}
        </table>
        <small>
          Links run from row to column; the diagonal is a rank's own work.
          {byGain.length > maxRanks && ` These are the ${maxRanks} ranks with the largest gains.`}
        </small>
      </Card>
      <Card title="Critical path" note={nanoseconds(duration)}>
        <table class="list">
          <tr>
            <th>Resource</th>
            <th>On the path</th>
            <th>Share</th>
            <th>Saved</th>
          </tr>
          {gains.slice(0, 5).map((g) => (
            <tr>
              <td>{nameOf(g)}</td>
              <td>{nanoseconds(g.critical)}</td>
              <td>{percent(g.critical / duration)}</td>
              <td>{nanoseconds(g.saved)}</td>
            </tr>
          ))}
          {unknown > 0 && (
            <tr>
              <td>unknown: not in the records</td>
              <td>{nanoseconds(unknown)}</td>
              <td>{percent(unknown / duration)}</td>
              <td>–</td>
            </tr>
          )}
        </table>
        {arrival > 0 && (
          <small>
            The path starts at rank {number(firstRank)}, which arrived {nanoseconds(arrival)} late (
            {percent(arrival / duration)}).
          </small>
        )}
      </Card>
    </div>
  );
}
