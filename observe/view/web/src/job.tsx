import type { Finding, JobTimeline, Source } from "./api";
import { Canvas, labelWidth, type Point } from "./canvas";
import { Card, Notes, Pending, Swatch } from "./controls";
import { count, nanoseconds } from "./format";
import { useResource, useWidth } from "./hooks";
import { processName } from "./identity";
import { activities, nameOf, Processes, type Marks } from "./processes";
import { collectiveOf, type Session } from "./session";
import { activityColors } from "./theme";
import { useZoom, useZoomKeys, ZoomButtons } from "./zoom";

/** Shows the diagnosis, and the line of code at which each blamed process was. */
export function Findings({ source }: { source: Source }) {
  const locationsOf = (f: Finding) => (f.ranks ?? []).filter((rank) => source.locations?.[rank]);
  return (
    <>
      {source.findings?.map((f) => (
        <div class="finding">
          {f.text}
          {locationsOf(f).map((rank) => (
            <p>
              When sampled, rank {rank} was in <code>{source.locations![rank]}</code>
            </p>
          ))}
        </div>
      ))}
      <Notes texts={source.notes} />
    </>
  );
}

/** Shows all processes of the selected source over time. */
export function JobView({ session }: { session: Session }) {
  const path = `job/${session.selection!.source.traces![0].id}`;
  const job = useResource<JobTimeline>(path);
  return job.value ? (
    <JobChart key={path} session={session} job={job.value} />
  ) : (
    <Pending error={job.error} />
  );
}

const traceWithID = (source: Source, id: number) => source.traces!.find((t) => t.id === id)!;

function JobChart({ session, job }: { session: Session; job: JobTimeline }) {
  const { source, trace } = session.selection!;
  const selected = collectiveOf(session.selection);
  const chart = new Processes(job, source.shares ?? {});
  const zoom = useZoom(job.duration, labelWidth(job.rows.map(processName)));
  useZoomKeys(zoom);
  const [frame, width] = useWidth();
  const arrows = chart.selectArrows(zoom, width);

  const marks: Marks = {
    blamed: new Set(source.findings?.flatMap((f) => f.ranks ?? [])),
    isSelected: (o) => (o.collective ? o.trace === trace.id && o.seq === selected?.seq : Boolean(o.stuck)),
    cursor: selected && session.cursor > 0 ? selected.offset + session.cursor : undefined,
  };

  function selectAt(p: Point) {
    const o = chart.operationAt(p, zoom);
    if (!o?.collective) return;
    const clicked = traceWithID(source, o.trace);
    const index = clicked.collectives?.findIndex((c) => c.seq === o.seq) ?? -1;
    const selection = { source, trace: clicked, index };
    if (index < 0) return session.select({ ...selection, omitted: nameOf(o) });

    session.select(selection, zoom.time(p) - collectiveOf(selection)!.offset);
  }

  const present = new Set(
    job.rows.flatMap((row) => row.periods.map((period) => activities[period.activity])),
  );
  const rare = ["transferring or waiting", "stuck"];
  const legend = activities.filter((activity) => !rare.includes(activity) || present.has(activity));
  const processes = job.rows.length === 1 ? "1 process" : `${job.rows.length} processes`;
  return (
    <Card title="Job" note={`${processes}, the last ${nanoseconds(job.duration)}`}>
      <div class="row">
        {legend.map((activity) => (
          <Swatch color={activityColors[activity]} label={activity} />
        ))}
        {job.arrows.some((a) => !a.message) && <small>⇢ from the awaited process</small>}
        {job.arrows.some((a) => a.message) && <small>→ message</small>}
        <ZoomButtons zoom={zoom} />
      </div>
      <div ref={frame}>
        <Canvas
          label="Activity by process over time"
          height={chart.height}
          draw={(s) => chart.draw(s, zoom, marks, arrows.shown)}
          tooltip={(p) => chart.describe(p, zoom, (id) => traceWithID(source, id).group.name)}
          onClick={selectAt}
          {...zoom.gestures}
        />
      </div>
      <small>
        {arrows.omitted > 0 && <b>Zoom in to see {count(arrows.omitted, "more arrow")}. </b>}
        {source.shares && (
          <>
            The share beside a row covers the whole time since Join, as in <code>ringo status</code>.
          </>
        )}
        {present.has("transferring or waiting") &&
          " For some collectives, the records have only the longest wait, and the rest of the call may include others."}
      </small>
    </Card>
  );
}
