package health

import (
	"errors"
	"log/slog"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/transport"
)

// A roster names the ranks and the calls of a group. The components of a group work with its own ranks, but
// messages show launch ranks. It is immutable.
type roster struct {
	address  membership.Address
	members  []membership.Member
	rank     int // of this process
	name     string
	subgroup bool
	log      *slog.Logger
}

func newRoster(gen *membership.Generation, cfg *Config) *roster {
	r := &roster{address: gen.Address(), members: gen.Members, rank: gen.Self, name: cfg.Name, subgroup: gen.IsSubgroup()}
	r.log = cfg.Logger.With(r.Process(gen.Self).LogArgs()...)
	return r
}

// Process identifies a rank of the group by launch rank and host.
func (r *roster) Process(rank int) ranklist.Process {
	member := &r.members[rank]
	return ranklist.NewProcess(member.LaunchRank, member.Host, r.name, rank, r.subgroup)
}

// Describe is like Process, and adds the process ID to the host.
func (r *roster) Describe(rank int) ranklist.Process {
	p := r.Process(rank)
	p.Host = r.members[rank].Label()
	return p
}

// rankOf returns the rank of m in the group, or -1 if its process is not a member.
func (r *roster) rankOf(m *membership.Member) int {
	return slices.IndexFunc(r.members, func(other membership.Member) bool { return other.ID == m.ID })
}

// describeMember is like Describe for a process that need not be in the group.
func (r *roster) describeMember(m *membership.Member) ranklist.Process {
	if rank := r.rankOf(m); rank >= 0 {
		return r.Describe(rank)
	}
	return ranklist.Process{LaunchRank: m.LaunchRank, Host: m.Label()}
}

// LaunchRank returns the launch rank of a rank of the group. It returns any other number unchanged, since
// some come from peers.
func (r *roster) LaunchRank(rank int) int {
	if !r.isMember(rank) {
		return rank
	}
	return r.members[rank].LaunchRank
}

func (r *roster) isMember(rank int) bool { return rank >= 0 && rank < len(r.members) }

// self returns the launch rank of this process.
func (r *roster) self() int { return r.LaunchRank(r.rank) }

// Phrase lists ranks of the group by their launch ranks, as in "ranks 3-5, 7".
func (r *roster) Phrase(ranks []int) string { return ranklist.Phrase(r.launchRanks(ranks)) }

// launchRanks translates ranks of the group, and sorts the result.
func (r *roster) launchRanks(ranks []int) []int {
	launchRanks := make([]int, len(ranks))
	for i, rank := range ranks {
		launchRanks[i] = r.LaunchRank(rank)
	}
	slices.Sort(launchRanks)
	return launchRanks
}

// Logger returns Config.Logger with the attributes that identify this process.
func (r *roster) Logger() *slog.Logger { return r.log }

// inGroup returns a phrase such as ` in "tensor"` for a subgroup, and otherwise "".
func (r *roster) inGroup() string {
	if !r.subgroup {
		return ""
	}
	return ` in "` + r.name + `"`
}

// withLaunchRanks returns err with launch ranks in the text of a transport.OpError or a rdzv.MissingError,
// whose sources know only the ranks of the group. It has no effect on an error that it has returned before.
func (r *roster) withLaunchRanks(err error) error {
	if _, translated := errors.AsType[*translatedError](err); translated {
		return err
	}

	text := err.Error()
	if op, ok := errors.AsType[*transport.OpError](err); ok {
		renumbered := *op
		renumbered.Peer = r.LaunchRank(op.Peer)
		text = strings.Replace(text, op.Error(), renumbered.Error(), 1)
	}

	// If the size differs, the error comes from another group, and its rank numbers cannot be translated here.
	if missing, ok := errors.AsType[*rdzv.MissingError](err); ok && missing.WorldSize == len(r.members) {
		renumbered := *missing
		renumbered.Missing = r.launchRanks(missing.Missing)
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

// translate returns e with the rank that the named process has in this group. e may come from another group,
// for example as the cause of a canceled context. Its Rank would then stand for a different process here.
func (r *roster) translate(e *errs.RankError) *errs.RankError {
	isNamed := func(m membership.Member) bool { return m.LaunchRank == e.LaunchRank && m.Label() == e.Host }
	rank := slices.IndexFunc(r.members, isNamed)
	if e.Host == "" || rank == e.Rank {
		return e
	}

	translated := *e // other goroutines may be reading e
	translated.Rank = rank
	translated.Group = ""
	return r.Identify(&translated)
}

// Identify sets the fields of e that follow from e.Rank, and returns e. If e names a process outside of the group, it
// keeps the launch rank and the host of that process.
func (r *roster) Identify(e *errs.RankError) *errs.RankError {
	if r.isMember(e.Rank) {
		p := r.Describe(e.Rank)
		e.LaunchRank = p.LaunchRank
		e.Host = p.Host
		e.Group = p.Group
		return e
	}

	if e.Host == "" {
		e.LaunchRank = -1
	}
	if r.subgroup {
		e.Group = r.name
	}
	return e
}
