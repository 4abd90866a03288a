import type { ComponentChildren, VNode } from "preact";
import { unreachable, type Algorithms, type PlanKey } from "./api";

export function Select<T>(props: {
  label: string;
  value: T;
  options: T[];
  format?: (option: T) => string;
  onChange: (option: T) => void;
}) {
  const { label, value, options, format = String, onChange } = props;
  return (
    <label class="field">
      {label}
      <select
        aria-label={label}
        value={options.indexOf(value)}
        onChange={(e) => onChange(options[e.currentTarget.selectedIndex])}
      >
        {options.map((option, i) => (
          <option value={i}>{format(option)}</option>
        ))}
      </select>
    </label>
  );
}

// These must not exceed maxRanks in run.go, up to which the server lists the sizes.
const rankCounts = Array.from({ length: 63 }, (_, i) => i + 2);

/** Selects a collective, one of its algorithms and a number of ranks. */
export function PlanFields(props: {
  algorithms: Algorithms[];
  value: PlanKey;
  onChange: (key: PlanKey) => void;
}) {
  const { algorithms, value, onChange } = props;
  const namesOf = (collective: string) => algorithms.find((a) => a.collective === collective)?.names ?? [];
  const setCollective = (collective: string) => {
    const names = namesOf(collective);
    onChange({
      ...value,
      collective,
      algorithm: names.includes(value.algorithm) ? value.algorithm : names[0],
    });
  };
  return (
    <>
      <Select
        label="Collective"
        value={value.collective}
        options={algorithms.map((a) => a.collective)}
        onChange={setCollective}
      />
      <Select
        label="Algorithm"
        value={value.algorithm}
        options={namesOf(value.collective)}
        onChange={(algorithm) => onChange({ ...value, algorithm })}
      />
      <Select
        label="Ranks"
        value={value.ranks}
        options={rankCounts}
        onChange={(ranks) => onChange({ ...value, ranks })}
      />
    </>
  );
}

export function Card(props: { title: string; note?: string; children: ComponentChildren }) {
  return (
    <section class="card">
      <h2>
        {props.title} <small>{props.note}</small>
      </h2>
      {props.children}
    </section>
  );
}

/** Shows an error, except the one that App shows for the whole page. With onClose, it has a button for that. */
export function Alert({ text, onClose }: { text?: string; onClose?: () => void }): VNode | null {
  if (!text || text === unreachable) return null;
  return (
    <p role="alert">
      {onClose && <button onClick={onClose}>Close</button>}
      {text}
    </p>
  );
}

/** Shows what a reader must know about the data, such as what the page leaves out. */
export const Notes = ({ texts = [] }: { texts?: string[] }): VNode => (
  <>
    {texts.map((text) => (
      <p role="note">{text}</p>
    ))}
  </>
);

/** Stands in for a resource that is loading or has failed. */
export function Pending({ error }: { error?: string }) {
  if (error === unreachable) return <p class="empty">This part was not loaded.</p>;
  if (error) return <Alert text={error} />;
  return (
    <p class="empty" aria-busy="true">
      Loading…
    </p>
  );
}

export const Swatch = ({ color, label }: { color: string; label: string }) => (
  <span class="swatch">
    <i style={{ background: color }} />
    {label}
  </span>
);
