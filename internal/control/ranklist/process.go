package ranklist

import (
	"fmt"
	"strings"
)

// A Process identifies one process of a job in errors, logs and traces. "Rank 3" always means launch rank 3,
// because that number is the same in all groups, and is the one that the launcher shows.
type Process struct {
	LaunchRank int
	Host       string // may be empty, or include the process ID
	// Group is the name of the group in which the process has rank Rank. If it is empty, Rank is not shown.
	Group string
	Rank  int
}

// NewProcess identifies the process that has the given rank in the named group. The result shows the group
// and that rank only if the launch rank does not already tell them: in a subgroup, or if Shrink or Grow has
// renumbered the process.
func NewProcess(launchRank int, host, group string, rank int, subgroup bool) Process {
	p := Process{LaunchRank: launchRank, Host: host, Rank: rank}
	if subgroup || rank != launchRank {
		p.Group = group
	}
	return p
}

// String returns a text such as `rank 3 (node1)` or `rank 3 (node1, rank 1 of "tensor")`.
func (p Process) String() string {
	var details []string
	if p.Host != "" {
		details = append(details, p.Host)
	}
	if p.Group != "" {
		details = append(details, fmt.Sprintf("rank %d of %q", p.Rank, p.Group))
	}

	if len(details) == 0 {
		return fmt.Sprintf("rank %d", p.LaunchRank)
	}
	return fmt.Sprintf("rank %d (%s)", p.LaunchRank, strings.Join(details, ", "))
}

// LogArgs returns the arguments of log/slog for the attributes rank and host, followed by group and
// group_rank if p has a Group.
func (p Process) LogArgs() []any {
	args := []any{"rank", p.LaunchRank, "host", p.Host}
	if p.Group != "" {
		args = append(args, "group", p.Group, "group_rank", p.Rank)
	}
	return args
}
