// The state that the tabs share.
import { useState } from "preact/hooks";
import { load, parseJSON, type PlanKey, type Source, type State, type Trace } from "./api";
import { clamp } from "./format";

/**
 * One collective of a trace. The index is -1 if none is selected. omitted then names the one that the user
 * has clicked, if the trace lacks it.
 */
export type Selection = { source: Source; trace: Trace; index: number; omitted?: string };

export const collectiveOf = (s?: Selection) => s?.trace.collectives?.[s.index];

/** Returns the collective that the server recommends: the stuck one, or else a typical one. */
export function firstSelection(source: Source): Selection {
  const trace = source.traces![source.first];
  return { source, trace, index: source.unselected ? -1 : trace.typical };
}

/** Reports whether the timeline can show a source. A job that is still joining has only findings. */
export const describesJob = (s: Source) => Boolean(s.traces || s.findings || s.notes);

export type Session = ReturnType<typeof useSession>;

export function useSession() {
  const [state, setState] = useState<State | undefined>(undefined);
  const [selection, setSelection] = useState<Selection | undefined>(undefined);
  // The cursor is a time within the selected collective. It also determines the step of its plan.
  const [cursor, setCursor] = useState(0);
  // An algorithm that Step shows instead of the plan of the selected collective.
  const [example, setExample] = useState<PlanKey | undefined>(undefined);

  function select(s: Selection | undefined, time = 0) {
    setSelection(s);
    setCursor(clamp(time, 0, collectiveOf(s)?.duration ?? 0));
    setExample(undefined);
  }

  async function refresh() {
    const next = parseJSON<State>(await load("state"));
    const newest = next.sources.find(describesJob);
    setState(next);
    select(newest?.traces && firstSelection(newest));
    return next;
  }

  return { state, selection, select, cursor, setCursor, example, setExample, refresh };
}
