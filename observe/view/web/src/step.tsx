import { useEffect, useState } from "preact/hooks";
import type { Collective, Plan, PlanKey, Process, StepTimes, Transfer } from "./api";
import { Canvas, margin, type Point } from "./canvas";
import { Card, Notes, Pending, PlanFields, Swatch } from "./controls";
import { clamp, count, range, runsOf } from "./format";
import { cellAt, cellsAfter, drawGrid, gridHeight, hostsWidth } from "./grid";
import { useKeys, useResource } from "./hooks";
import { memberName, numberOf } from "./identity";
import { collectiveOf, type Session } from "./session";
import { OperationFields, Stages } from "./timeline";

const defaultExample: PlanKey = { collective: "allreduce", algorithm: "ring", ranks: 4 };

const planTitle = (c: Collective): string =>
  c.incomplete ? "The plan that was started" : "The plan that ran";

/** Replays the plan of the selected collective, or any algorithm. */
export function StepView({ session }: { session: Session }) {
  const collective = collectiveOf(session.selection);
  if (!collective || session.example)
    return <Example session={session} value={session.example ?? defaultExample} />;

  const path = `${session.selection!.trace.id}/${collective.seq}`;
  return (
    <>
      <OperationFields session={session} />
      <Notes texts={session.selection!.trace.omitted} />
      <Replay key={`replay/${path}`} session={session} collective={collective} />
      <Stages key={path} session={session} collective={collective} />
    </>
  );
}

/** Shows the plan that ran. Its step is the one in progress at the cursor. */
function Replay({ session, collective }: { session: Session; collective: Collective }) {
  const { trace } = session.selection!;
  const plan = useResource<Plan>(`replay/${trace.id}/${collective.planSeq}`);
  const times = useResource<StepTimes>(`steps/${trace.id}/${collective.seq}`);
  const others = (
    <button class="end" onClick={() => session.setExample(defaultExample)}>
      Other algorithms…
    </button>
  );
  if (!plan.value || !times.value) {
    return (
      <>
        <div class="row">{others}</div>
        <Pending error={plan.error ?? times.error} />
      </>
    );
  }

  const { ends, measured } = times.value;
  const current = ends.findIndex((end) => end >= session.cursor);
  const { name, reordered, bruck } = collective.plan!;
  return (
    <>
      {collective.incomplete && (
        <p class="finding">
          {collective.name} #{collective.seq} has not finished. The steps show what its plan would do, not how
          far the ranks have come.
        </p>
      )}
      <div class="row">
        <small>
          {planTitle(collective)}: <b>{name}</b>
          {reordered && ", with the ranks in the order of the network"}.
          {bruck && " Its inputs were relayed by a Bruck allgather, which is drawn as direct transfers."}
          {!measured && " The times of the steps are unknown, so they are spaced evenly."}
        </small>
        {others}
      </div>
      <Player
        plan={plan.value}
        members={trace.members}
        unfinished={collective.incomplete}
        step={current < 0 ? ends.length - 1 : current}
        setStep={(step) => session.setCursor(ends[step])}
      />
    </>
  );
}

function Example({ session, value }: { session: Session; value: PlanKey }) {
  const path = `plan/${value.collective}/${value.algorithm}/${value.ranks}`;
  const plan = useResource<Plan>(path);
  const selected = collectiveOf(session.selection);
  return (
    <>
      <div class="toolbar">
        <PlanFields algorithms={session.state!.algorithms} value={value} onChange={session.setExample} />
        <small class="end">An example with the default rank order, root 0 and two ranks per host</small>
        {selected && <button onClick={() => session.setExample(undefined)}>{planTitle(selected)}</button>}
      </div>
      {plan.value ? <ExamplePlayer key={path} plan={plan.value} /> : <Pending error={plan.error} />}
    </>
  );
}

function ExamplePlayer({ plan }: { plan: Plan }) {
  const [step, setStep] = useState(0);
  const members = plan.hosts.flatMap((ranks, i) => ranks.map((rank) => ({ rank, host: `node${i}` })));
  return <Player plan={plan} members={members} step={step} setStep={setStep} />;
}

interface PlayerProps {
  plan: Plan;
  members: Process[];
  /** The collective has not finished, so the steps may not have happened. */
  unfinished?: boolean;
  step: number;
  setStep: (step: number) => void;
}

function Player({ plan, members, unfinished, step, setStep }: PlayerProps) {
  const last = plan.rounds.length - 1;
  const [playing, setPlaying] = useState(false);
  const seek = (to: number) => {
    setPlaying(false);
    setStep(clamp(to, 0, last));
  };
  const toggle = () => {
    if (step === last) setStep(0);
    setPlaying(!playing);
  };
  useKeys({
    ArrowLeft: () => seek(step - 1),
    ArrowRight: () => seek(step + 1),
    Home: () => seek(0),
    End: () => seek(last),
    " ": toggle,
  });
  useEffect(() => {
    if (!playing) return;
    const timer = setTimeout(
      () => (step + 1 < last ? setStep(step + 1) : seek(last)),
      clamp(12000 / last, 100, 900),
    );
    return () => clearTimeout(timer);
  }, [playing, step]);

  const cells = cellsAfter(plan, step);
  const { transfers } = plan.rounds[step];
  const describe = (p: Point) => {
    const at = cellAt(plan, p);
    if (!at) return;
    const cell = cells[at.rank * plan.chunks + at.chunk];
    const inputs = cell?.inputs.flatMap(([lo, hi]) => members.slice(lo, hi).map((member) => member.rank));
    const contents = inputs
      ? `Inputs: ${runsOf(inputs)
          .map((r) => range(...r))
          .join(", ")}`
      : "Empty";
    return `${memberName(members, at.rank)}, chunk ${at.chunk}\n${contents}${cell?.final ? " (result)" : ""}`;
  };
  const results = count(cells.filter((c) => c?.final).length, "result chunk");
  const note = `${count(transfers.length, "transfer")}, ${results} ${unfinished ? "planned" : "complete"}`;
  return (
    <Card title={`Step ${step} of ${last}`} note={note}>
      <div class="row">
        <button title="Left arrow" onClick={() => seek(step - 1)}>
          Back
        </button>
        <button title="Space" class="primary" onClick={toggle}>
          {playing ? "Pause" : "Play"}
        </button>
        <button title="Right arrow" onClick={() => seek(step + 1)}>
          Forward
        </button>
        <input
          type="range"
          aria-label="Step"
          max={last}
          value={step}
          onInput={(e) => seek(e.currentTarget.valueAsNumber)}
        />
      </div>
      <Canvas
        label="Chunks by rank"
        height={gridHeight(plan)}
        minWidth={margin.left + hostsWidth + 8 * plan.chunks}
        draw={(s) => drawGrid(s, plan, members, cells, transfers)}
        tooltip={describe}
      />
      <div class="row">
        <Swatch color="var(--alert)" label="transfer and reduce" />
        <Swatch color="var(--text)" label="transfer and copy" />
        <small class="end">Colors show whose inputs a chunk contains. Results are underlined.</small>
      </div>
      <TransferList members={members} transfers={transfers} />
    </Card>
  );
}

const maxListed = 16;

const TransferList = ({ members, transfers }: { members: Process[]; transfers: Transfer[] }) => (
  <ul class="chips">
    {transfers.slice(0, maxListed).map((t) => (
      <li>
        <b>
          {numberOf(members, t.from)} → {numberOf(members, t.to)}
        </b>{" "}
        {t.reduces ? "reduce" : "copy"} chunk {range(t.lo, t.hi)}
      </li>
    ))}
    {transfers.length > maxListed && <li>and {transfers.length - maxListed} more</li>}
  </ul>
);
