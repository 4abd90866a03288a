package bootstrap

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/report/cause"
)

// warnOnce makes rank 0 log a warning, unless the job has already warned of subject. All ranks must call
// it. They remember the subjects and publish them to the next group, so that neither a subgroup nor a
// replacement for rank 0 repeats the warning.
func (cs *Connections) warnOnce(subject, message string, args ...any) {
	if isNew := cs.markReported(subject); isNew && cs.rank() == 0 {
		cs.cfg.Logger.Warn(message, args...)
	}
}

// markReported remembers subject for warnOnce, and reports whether it is new.
func (cs *Connections) markReported(subject string) (isNew bool) {
	if slices.Contains(cs.cfg.reported, subject) {
		return false
	}
	cs.cfg.reported = append(slices.Clip(cs.cfg.reported), subject)
	return true
}

// failedPorts describes the failed ports of all hosts.
func (cs *Connections) failedPorts() []string {
	var ports []string
	for rank, nic := range cs.NICs {
		for _, failed := range nic.Failed {
			if port := cs.members[rank].Host + " " + failed; !slices.Contains(ports, port) {
				ports = append(ports, port)
			}
		}
	}
	return ports
}

// warnOfFailedNICs logs one warning that lists the failed ports of which the job has not warned yet.
func (cs *Connections) warnOfFailedNICs() {
	var ports []string
	for _, port := range cs.failedPorts() {
		if cs.markReported(port) {
			ports = append(ports, port)
		}
	}

	if len(ports) > 0 && cs.rank() == 0 {
		cs.cfg.Logger.Warn("a port of the compute fabric has failed, falling back to the other ports of its host",
			"cause", strings.Join(ports, ", "),
			"fix", "check the cable and the switch port; if no test message arrived, the fault may be at either end of the rail",
			cause.PortDown.Attr())
	}
}

// reportedByAny returns the subjects of the warnings that any of the members knows of.
func reportedByAny(members []member) []string {
	var subjects []string
	for rank := range members {
		for subject := range strings.SplitSeq(members[rank].Reported, "\n") {
			if subject != "" && !slices.Contains(subjects, subject) {
				subjects = append(subjects, subject)
			}
		}
	}
	return subjects
}

// warnOfFallbacks warns if the group does not use a preferred transport. It warns of each transport that opened
// but failed its test. It also warns of each transport that comes before the selected one in the order of
// preference and failed to open on some rank, unless no host has the hardware or the system support for it.
func (cs *Connections) warnOfFallbacks() {
	inUse := cs.links.messages
	for _, e := range cs.links.excluded {
		if e.sharedMemory {
			cs.warnOnce(e.transport, "ranks cannot share memory, falling back to message passing",
				"transport", e.transport, "cause", e.reason, cause.SharedMemory.Attr())
		} else {
			cs.warnOnce(e.transport, fmt.Sprintf("transport %s cannot connect all ranks, falling back to %s", e.transport, inUse),
				"cause", e.reason, cause.TransportFallback.Attr())
		}
	}

	// Ranks may list different drivers, but only the order of rank 0, which logs, matters.
	for _, driver := range cs.cfg.Drivers {
		name := driver.Name()
		if name == inUse {
			return // the drivers are in order of preference
		}
		rank, failure := mostTellingFailure(cs.members, name)
		if rank >= 0 && !absentEverywhere(cs.members, name) {
			args := append(cs.Health.Process(rank).LogArgs(), "cause", failure.Cause, cause.TransportFallback.Attr())
			cs.warnOnce(name, fmt.Sprintf("transport %s is unavailable, falling back to %s", name, inUse), args...)
		}
	}
}

// mostTellingFailure returns the first rank on which the named transport is present but failed to open,
// or else the first from which it is absent. It returns -1 if the transport failed on no rank.
func mostTellingFailure(members []member, name string) (rank int, failure openFailure) {
	rank = -1
	for r := range members {
		f, failed := members[r].failure(name)
		switch {
		case failed && !f.Absent:
			return r, f
		case failed && rank < 0:
			rank = r
			failure = f
		}
	}
	return rank, failure
}

// absentEverywhere reports whether the hosts of all ranks lack support for the named transport.
func absentEverywhere(members []member, name string) bool {
	for rank := range members {
		if f, failed := members[rank].failure(name); !failed || !f.Absent {
			return false
		}
	}
	return true
}
