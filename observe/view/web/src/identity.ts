// Names processes as all other tools do: "rank 3" always means launch rank 3.
import type { Process } from "./api";

/** Returns the launch rank of the process that has the given rank in a group. */
export const numberOf = (members: Process[], rank: number) => `${members[rank].rank}`;

export const processName = (p: Process) => (p.host ? `rank ${p.rank} (${p.host})` : `rank ${p.rank}`);

/** Names the process that has the given rank in a group. */
export const memberName = (members: Process[], rank: number) => processName(members[rank]);
