package health

import (
	"errors"
	"log/slog"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/ranklist"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// The components of a group work with its own ranks. Messages show launch ranks, and get them from the
// methods in this file.

// Process identifies a rank of the group by launch rank and host.
func (m *Monitor) Process(rank int) ranklist.Process {
	member := &m.gen.Members[rank]
	return ranklist.NewProcess(member.LaunchRank, member.Host, m.cfg.Name, rank, m.gen.IsSubgroup())
}

// Describe is like Process, and adds the process ID to the host.
func (m *Monitor) Describe(rank int) ranklist.Process {
	p := m.Process(rank)
	p.Host = m.gen.Members[rank].Label()
	return p
}

// LaunchRank returns the launch rank of a rank of the group. It returns any other number unchanged, since
// some come from peers.
func (m *Monitor) LaunchRank(rank int) int {
	if !m.isMember(rank) {
		return rank
	}
	return m.gen.Members[rank].LaunchRank
}

func (m *Monitor) isMember(rank int) bool { return rank >= 0 && rank < len(m.gen.Members) }

// self returns the launch rank of this process.
func (m *Monitor) self() int { return m.LaunchRank(m.gen.Self) }

// Phrase lists ranks of the group by their launch ranks, as in "ranks 3-5, 7".
func (m *Monitor) Phrase(ranks []int) string { return ranklist.Phrase(m.launchRanks(ranks)) }

// launchRanks translates ranks of the group, and sorts the result.
func (m *Monitor) launchRanks(ranks []int) []int {
	launchRanks := make([]int, len(ranks))
	for i, rank := range ranks {
		launchRanks[i] = m.LaunchRank(rank)
	}
	slices.Sort(launchRanks)
	return launchRanks
}

// Logger returns Config.Logger with the attributes that identify this process.
func (m *Monitor) Logger() *slog.Logger { return m.log }

// inGroup returns a phrase such as ` in "tensor"` for a subgroup, and otherwise "".
func (m *Monitor) inGroup() string {
	if !m.gen.IsSubgroup() {
		return ""
	}
	return ` in "` + m.cfg.Name + `"`
}

// withLaunchRanks returns err with launch ranks in the text of a transport.OpError or a rendezvous.MissingError,
// whose sources know only the ranks of the group. It has no effect on an error that it has returned before.
func (m *Monitor) withLaunchRanks(err error) error {
	if _, translated := errors.AsType[*translatedError](err); translated {
		return err
	}

	text := err.Error()
	if op, ok := errors.AsType[*transport.OpError](err); ok {
		renumbered := *op
		renumbered.Peer = m.LaunchRank(op.Peer)
		text = strings.Replace(text, op.Error(), renumbered.Error(), 1)
	}

	// With another size, the missing ranks are not those of this group.
	if missing, ok := errors.AsType[*rendezvous.MissingError](err); ok && missing.WorldSize == len(m.gen.Members) {
		renumbered := *missing
		renumbered.Missing = m.launchRanks(missing.Missing)
		text = strings.Replace(text, missing.Error(), renumbered.Error(), 1)
	}

	if text == err.Error() {
		return err
	}
	return &translatedError{text: text, err: err}
}

// A translatedError replaces the text of err.
type translatedError struct {
	text string
	err  error
}

func (e *translatedError) Error() string { return e.text }
func (e *translatedError) Unwrap() error { return e.err }
