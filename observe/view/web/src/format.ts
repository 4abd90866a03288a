/** Rounds x to a number of significant digits. */
export const round = (x: number, digits = 3) => Number(x.toPrecision(digits));
export const clamp = (x: number, lo: number, hi: number) => Math.max(lo, Math.min(x, hi));
export const percent = (fraction: number) => `${(100 * fraction).toFixed(1)}%`;
export const count = (n: number, noun: string) => `${n.toLocaleString("en-US")} ${noun}${n === 1 ? "" : "s"}`;

/** Units in ascending order. */
export type Units = [size: number, name: string][];
const byteUnits: Units = ["B", "KiB", "MiB", "GiB"].map((name, i) => [1024 ** i, name]);
export const nanosecondUnits: Units = ["ns", "µs", "ms", "s"].map((name, i) => [1000 ** i, name]);
export const secondUnits: Units = [
  [1, "s"],
  [60, "min"],
  [3600, "h"],
  [86400, "d"],
];

export const unitOf = (x: number, units: Units) => units.findLast(([size]) => size <= x) ?? units[0];

const formatter =
  (units: Units) =>
  (x: number, digits?: number): string => {
    const [size, name] = unitOf(x, units);
    return `${round(x / size, digits)} ${name}`;
  };
export const bytes = formatter(byteUnits);
export const nanoseconds = formatter(nanosecondUnits);
export const seconds = formatter(secondUnits);

/** Formats a size without rounding it, so that different sizes get different labels. */
export function exactBytes(n: number): string {
  const [size, name] = byteUnits.findLast(([unit]) => n >= unit && n % unit === 0) ?? byteUnits[0];
  return `${(n / size).toLocaleString("en-US")} ${name}`;
}

/** Formats the half-open range [lo, hi). */
export const range = (lo: number, hi: number) => (hi - lo > 1 ? `${lo}–${hi - 1}` : `${lo}`);

/** Returns the half-open ranges of consecutive numbers. */
export function runsOf(numbers: number[]) {
  const runs: [lo: number, hi: number][] = [];
  for (const n of numbers.toSorted((a, b) => a - b)) {
    const last = runs.at(-1);
    if (last?.[1] === n) last[1]++;
    else runs.push([n, n + 1]);
  }
  return runs;
}
