// Package testhook connects package allreducetest to the groups of a rank, without adding to the public
// API. An observer does not suffice: it cannot fail a call, and it misses those on an aborted group.
package testhook

import (
	"io"
	"time"

	"github.com/ringo-ccl/ringo/observe"
)

// A Rank is told about each group that derives from a call of Join. Such a Join ignores the environment.
type Rank interface {
	// Opened is called before the group is returned to the user. failure returns the error that has
	// aborted the group, or nil, and does not block.
	Opened(identity observe.Group, group io.Closer, failure func() error) Group
}

// A Group is told about the calls on one group. Its methods run on the caller's goroutine, which holds
// no lock of the group unless it is in a user-defined operator.
type Group interface {
	// Calling precedes an operation, even if the group is aborted. It may block. If it returns an error,
	// the call returns that error and does nothing else.
	Calling(isP2P bool) error
	// Queued reports that a collective is entering the queue, or has just entered it.
	Queued()
	// Waiting reports a call of Wait or Done for a queued collective.
	Waiting()
	// Agreed reports that Agree has succeeded.
	Agreed()
}

// A Holder holds the hooks. allreduce.Config embeds one, which makes it an argument for [Install] although
// the field is not exported.
type Holder struct {
	rank         Rank
	onlineCPUs   int
	lossy        bool
	handoffDelay time.Duration
}

func (h *Holder) holder() *Holder { return h }

// Install stores rank in config, which is an *allreduce.Config.
func Install(config interface{ holder() *Holder }, rank Rank) { config.holder().rank = rank }

// Installed returns the Rank in h, or nil.
func Installed(h Holder) Rank { return h.rank }

// SetOnlineCPUs makes the rank that joins with config, an *allreduce.Config, report a machine with n CPUs. That affects
// the choice of algorithms, but not how the rank waits.
func SetOnlineCPUs(config interface{ holder() *Holder }, n int) { config.holder().onlineCPUs = n }

// OnlineCPUs returns the number in h, or 0.
func OnlineCPUs(h Holder) int { return h.onlineCPUs }

// ReportLoss makes the rank that joins with config, an *allreduce.Config, act as if it had lost a packet.
func ReportLoss(config interface{ holder() *Holder }) { config.holder().lossy = true }

// ReportsLoss reports whether ReportLoss has been called for h.
func ReportsLoss(h Holder) bool { return h.lossy }

// SetHandoffDelay replaces progress.HandoffDelay for the rank that joins with config, an *allreduce.Config.
func SetHandoffDelay(config interface{ holder() *Holder }, d time.Duration) {
	config.holder().handoffDelay = d
}

// HandoffDelay returns the delay in h, or 0.
func HandoffDelay(h Holder) time.Duration { return h.handoffDelay }
