import { useState } from "preact/hooks";
import type { Analysis, Collective, Trace } from "./api";
import { Canvas, labelWidth, margin } from "./canvas";
import { Card, Notes, Pending, Select, Swatch } from "./controls";
import { clamp, count, exactBytes, nanoseconds } from "./format";
import { useKeys, useResource } from "./hooks";
import { memberName } from "./identity";
import { Findings, JobView } from "./job";
import { Sensitivity } from "./sensitivity";
import { collectiveOf, describesJob, firstSelection, type Selection, type Session } from "./session";
import { Spans } from "./spans";
import { activityColors, stageColor } from "./theme";
import { drawCursor, useZoom, ZoomButtons } from "./zoom";

export function TimelineView({ session }: { session: Session }) {
  if (!session.selection) return <Findings source={session.state!.sources.find(describesJob)!} />;

  const { source, trace } = session.selection;
  const collective = collectiveOf(session.selection);
  return (
    <>
      <Findings source={source} />
      <JobView session={session} />
      <OperationFields session={session} />
      <Notes texts={trace.omitted} />
      {collective ? (
        <Operation key={`${trace.id}/${collective.seq}`} session={session} collective={collective} />
      ) : (
        <p class="empty">{explainNoStages(session.selection)}</p>
      )}
    </>
  );
}

function explainNoStages({ trace, omitted }: Selection): string {
  if (omitted) return `This page omits the stages of ${omitted}.`;
  return trace.collectives ? "Click a collective to see its stages." : "This group has no timed collectives.";
}

function describeCollective(c: Collective) {
  const parts = [`#${c.seq} ${c.name} ${c.algorithm}`.trim(), exactBytes(c.bytes), nanoseconds(c.duration)];
  if (c.incomplete) parts.push(c.stuck ? "stuck" : "incomplete");
  return parts.join(", ");
}

/** The list of operations has this many on each side of the selected one. */
const listedOperations = 200;

/** Selects a source, one of its groups and a collective. */
export function OperationFields({ session }: { session: Session }) {
  const { source, trace, index } = session.selection!;
  const sources = session.state!.sources.filter((s) => s.traces);
  const collectives = trace.collectives ?? [];
  const select = (i: number) => session.select({ source, trace, index: clamp(i, 0, collectives.length - 1) });
  useKeys({ "[": () => select(index - 1), "]": () => select(index + 1) });
  return (
    <div class="toolbar">
      <Select
        label="Source"
        value={source}
        options={sources}
        format={(s) => s.name}
        onChange={(s) => session.select(firstSelection(s))}
      />
      <Select
        label="Group"
        value={trace}
        options={source.traces!}
        format={(t) => t.label}
        onChange={(t) => session.select({ source, trace: t, index: t.typical })}
      />
      {collectives.length > 0 && (
        <>
          <Select
            label="Operation"
            value={collectives[index]}
            options={collectives.slice(Math.max(index - listedOperations, 0), index + listedOperations)}
            format={describeCollective}
            onChange={(c) => select(collectives.indexOf(c))}
          />
          <input
            type="range"
            aria-label="Position in the trace"
            max={collectives.length - 1}
            value={index}
            onChange={(e) => select(e.currentTarget.valueAsNumber)}
          />
        </>
      )}
    </div>
  );
}

type OperationProps = { session: Session; collective: Collective };

function Operation({ session, collective }: OperationProps) {
  const { trace } = session.selection!;
  const analysis = useResource<Analysis>(`analysis/${trace.id}/${collective.seq}`);
  return (
    <>
      <Stages session={session} collective={collective} analysis={analysis.value} />
      {collective.incomplete ? null : analysis.value ? (
        <Sensitivity analysis={analysis.value} duration={collective.duration} members={trace.members} />
      ) : (
        <Pending error={analysis.error} />
      )}
    </>
  );
}

/** Shows the spans of a collective. A click moves the cursor. */
export function Stages(props: OperationProps & { analysis?: Analysis }) {
  const { trace } = props.session.selection!;
  const spans = useResource(
    `timeline/${trace.id}/${props.collective.seq}`,
    (data) => new Spans(data, trace.members),
  );
  return spans.value ? (
    <StageChart {...props} trace={trace} spans={spans.value} />
  ) : (
    <Pending error={spans.error} />
  );
}

function StageChart(props: OperationProps & { analysis?: Analysis; trace: Trace; spans: Spans }) {
  const { session, collective, analysis, trace, spans } = props;
  const zoom = useZoom(
    collective.duration,
    labelWidth(spans.rows.map((row) => memberName(trace.members, row.rank))),
  );
  const [marked, setMarked] = useState(true);

  // The events before the spans are complete have arbitrary causes.
  const knownFrom = spans.rows.reduce((latest, row) => Math.max(latest, row.unknownUntil), 0);
  const path = collective.incomplete ? [] : (analysis?.path ?? []).filter(([time]) => time >= knownFrom);

  const timed = spans.rows.filter((row) => !row.absence).length;
  const note = [`${timed} of ${trace.group.size} ranks`, trace.group.transport, count(spans.count, "span")];
  const title = `${collective.name} #${collective.seq}${collective.stuck ? " is stuck" : ""}`;
  return (
    <Card title={title} note={note.filter(Boolean).join(", ")}>
      <div class="row">
        {spans.stages.map((stage) => (
          <Swatch color={stageColor(stage)} label={stage} />
        ))}
        {knownFrom > 0 && (
          <Swatch color={activityColors.unknown} label="unknown: set RINGO_TRACE_DIR to keep all spans" />
        )}
        {path.length > 1 && (
          <button aria-pressed={marked} onClick={() => setMarked(!marked)}>
            <Swatch color="var(--alert)" label="critical path" />
          </button>
        )}
        <ZoomButtons zoom={zoom} />
      </div>
      <Canvas
        label="Stages by rank over time"
        height={margin.top + spans.rows.length * spans.rowHeight}
        draw={(s) => {
          spans.draw(s, zoom, marked ? path : []);
          if (session.cursor > 0) drawCursor(s, zoom, session.cursor);
        }}
        tooltip={(p) => spans.describe(p, zoom.time(p))}
        onClick={(p) => session.setCursor(clamp(zoom.time(p), 0, collective.duration))}
        {...zoom.gestures}
      />
    </Card>
  );
}
