package policy

import "slices"

// Input is a property of jobs, or a setting, that only some policies take into account.
type Input int

// Inputs that a policy may ignore.
const (
	InputPriority  Input = iota // [sim.Job.Priority]
	InputUser                   // [sim.Job.User]
	InputElastic                // [sim.Job.Min] and [sim.Job.Max]
	InputNodeCount              // [sim.Job.Nodes] and [sim.Job.Switches]
	InputRestart                // [Overrides.Restart], if no job fails
	InputExitDelay              // the "optimistic" [Overrides.Lease]
)

// Uses reports whether an input can change the schedule under the policy. For auto, it answers for the
// default candidates.
func (def *Definition) Uses(input Input) bool {
	switch input {
	case InputPriority:
		return def.isOneOf("gavel", "drs", "runai", "slurm", "kube")
	case InputUser:
		return def.isOneOf("runai", "slurm")
	case InputElastic:
		return def.isOneOf("optimus", "pollux", "drs")
	case InputNodeCount:
		return def.isOneOf("slurm")
	case InputRestart:
		return !def.isOneOf("fifo", "fifo-backfill", "slurm", "extender", "specon")
	case InputExitDelay:
		return !def.isOneOf("fifo", "fifo-backfill", "slurm", "extender", "specon", "drs")
	}
	return false
}

// Emulates reports whether the policy changes its behavior for a value of [Setup.Emulate].
func (def *Definition) Emulates(simulator string) bool {
	switch simulator {
	case "blox":
		return def.isOneOf("fifo", "fifo-backfill", "smallest", "srtf", "srsf", "las", "auto")
	case "tiresias":
		return def.isOneOf("tiresias", "gittins") // the simulator's timer is right for tiresias-time
	case "pollux":
		return def.isOneOf("tiresias", "tiresias-time", "gittins", "optimus")
	case "synergy":
		return def.isOneOf("synergy")
	}
	return false
}

func (def *Definition) isOneOf(names ...string) bool { return slices.Contains(names, def.Name) }
