// Names processes as all other tools do: "rank 3" always means launch rank 3.
import type { Process } from "./api";

/** Returns the launch rank of a group's member. If that is unknown, it marks the rank in the group with "?". */
export function numberOf(members: Process[], rank: number) {
  const launchRank = members[rank]?.rank ?? -1;
  return launchRank < 0 ? `${rank}?` : `${launchRank}`;
}

export const processName = (p: Process) => (p.host ? `rank ${p.rank} (${p.host})` : `rank ${p.rank}`);

/** Names the process that has the given rank in a group. */
export function memberName(members: Process[], rank: number) {
  const p = members[rank];
  return p && p.rank >= 0 ? processName(p) : `member ${rank}`;
}
