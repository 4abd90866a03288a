import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { run, type Progress, type Runner, type RunRequest } from "./api";
import { Alert, Card, PlanFields, Select } from "./controls";
import { exactBytes } from "./format";

const defaults: RunRequest = {
  collective: "allreduce",
  algorithm: "ring",
  ranks: 4,
  bytes: 4 << 20,
  type: "float32",
  transport: "tcp",
};

type Status = { running?: AbortController; verified?: boolean; canceled?: boolean; error?: string };

const canRun = (runner: Runner, algorithm: string, transport: string): boolean =>
  !runner.unavailable?.[transport]?.includes(algorithm);

interface Props {
  runner: Runner;
  onStart: () => void;
  onDone: () => Promise<unknown>;
}

export function RunView(props: Props): VNode {
  const [request, setRequest] = useState(defaults);
  const [status, setStatus] = useState<Status>({});
  const [output, setOutput] = useState<Progress[]>([]);

  function change(fields: Partial<RunRequest>): void {
    const next = { ...request, ...fields };
    if (!canRun(props.runner, next.algorithm, next.transport)) next.algorithm = "auto";
    next.bytes = Math.min(next.bytes, props.runner.sizes[next.ranks].at(-1)!);
    setRequest(next);
    if (status.error) setStatus({});
  }

  async function start() {
    const running = new AbortController();
    props.onStart();
    setStatus({ running });
    setOutput([]);
    try {
      await run(request, running.signal, (p) => setOutput((lines) => [...lines, p]));
      await props.onDone();
      setStatus({ verified: true });
    } catch (e) {
      setStatus(running.signal.aborted ? { canceled: true } : { error: (e as Error).message });
    }
  }

  const runnable = (name: string) => canRun(props.runner, name, request.transport);
  const algorithms = props.runner.collectives.map((a) => ({ ...a, names: a.names.filter(runnable) }));
  return (
    <>
      <div class="toolbar">
        <PlanFields algorithms={algorithms} value={request} onChange={change} />
        <Select
          label="Size"
          value={request.bytes}
          options={props.runner.sizes[request.ranks]}
          format={exactBytes}
          onChange={(bytes) => change({ bytes })}
        />
        <Select
          label="Type"
          value={request.type}
          options={props.runner.types}
          onChange={(type) => change({ type })}
        />
        <Select
          label="Transport"
          value={request.transport}
          options={props.runner.transports}
          onChange={(transport) => change({ transport })}
        />
        {/* With one button for both, a double click would cancel the run that it has started. */}
        <button class="primary" disabled={Boolean(status.running)} onClick={start}>
          Run
        </button>
        {status.running && <button onClick={() => status.running!.abort()}>Cancel</button>}
      </div>
      <Alert text={status.error} onClose={() => setStatus({})} />
      <Card title="Output" note="Tracing is on, which adds to the times.">
        <div role="status">
          {status.running && <progress aria-label="Progress" value={output.at(-1)?.done ?? 0} />}
          {status.canceled && <p>The run was canceled.</p>}
          {status.verified && (
            <p class="success">
              <b>Verified</b> every element on every rank. Now <a href="#step">step through the algorithm</a>,
              inspect the <a href="#timeline">timeline</a> or plot the <a href="#results">results</a>.
            </p>
          )}
        </div>
        {output.length > 0 ? (
          <pre>{output.map((p) => p.line).join("\n")}</pre>
        ) : (
          <p class="empty">
            {status.running
              ? "Starting the ranks…"
              : "Press Run to start ranks on this machine, or open a trace, a dump or benchmark results."}
          </p>
        )}
      </Card>
    </>
  );
}
