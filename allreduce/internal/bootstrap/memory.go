package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/runclock"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/transport"
)

// A rank's outcome of mapping shared memory is one of these values, or else the reason why it could not
// map any. CMA is cross-memory attach, with which a process reads another's non-shared memory.
const (
	mappedWithCMA    = "+"
	mappedWithoutCMA = "no CMA: " // followed by the cause
)

func lacksCMA(outcome string) bool { return strings.HasPrefix(outcome, mappedWithoutCMA) }

func failedToMap(outcome string) bool { return outcome != mappedWithCMA && !lacksCMA(outcome) }

// shareMemory maps the memory of the local ranks. If that is unsupported on any host, for example for
// lack of space or permission, all hosts fall back to message passing.
func (m *Mesh) shareMemory(ctx context.Context) error {
	if m.links.memory == "" {
		return nil
	}

	outcome, err := m.mapLocal(ctx)
	if err != nil {
		return err
	}
	outcomes, err := m.Generation.AllGather(ctx, outcome)
	if err != nil {
		return err
	}

	if rank := slices.IndexFunc(outcomes, failedToMap); rank >= 0 {
		return m.stopSharingMemory(fmt.Sprintf("rank %d: %s", m.Health.LaunchRank(rank), outcomes[rank]))
	}
	if m.Local != nil {
		m.decideCMA(outcomes)
	}
	return nil
}

// mapLocal maps the control segments of the local ranks, sets m.Local and tests CMA. A lack of support
// is an outcome, from which the group can fall back, and not an error.
func (m *Mesh) mapLocal(ctx context.Context) (outcome string, err error) {
	ranks := m.links.localRanks(m.rank())
	aloneOnHost := len(ranks) == 1 && len(m.links.hosts) > 1
	if aloneOnHost { // nothing to map, and no reason to restrict the other hosts
		return mappedWithCMA, nil
	}

	shared := m.open[m.links.memory].tr.(extension.SharedMemory)
	addrs := map[int]string{}
	for _, rank := range ranks {
		addrs[rank] = m.members[rank].endpoint(m.links.memory).Addr
	}
	err = shared.Map(ctx, addrs, pipeline.SegmentSize(len(addrs)))
	if errors.Is(err, transport.ErrNotSupported) {
		return err.Error(), nil
	}
	if err != nil {
		return "", m.mapError(ctx, ranks, err)
	}
	m.Local = &job.LocalGroup{
		SharedMemory: shared,
		Ranks:        ranks,
		Rank:         m.rank(),
		PeerTimeout:  m.cfg.PeerTimeout,
		Held:         m.debuggerHolds,
	}

	// Only these ranks can delay the test, and the host may have many more.
	anyHeld := func() bool { return slices.ContainsFunc(ranks, m.Generation.IsHeld) }
	ctx, cancel := runclock.WithLimit(ctx, m.cfg.PeerTimeout/2, context.DeadlineExceeded, anyHeld)
	defer cancel()
	if err := m.cmaProbe.CheckCMA(ctx, m.Local); err != nil {
		return mappedWithoutCMA + err.Error(), nil
	}
	return mappedWithCMA, nil
}

// debuggerHolds implements LocalGroup.Held. A rank does not wait for a debugger after a failure, or beyond the
// context of its Close.
func (m *Mesh) debuggerHolds(rank int) bool {
	leaving := m.leaving.Load()
	outOfTime := leaving != nil && (*leaving).Err() != nil
	return !outOfTime && m.Health.Failure() == nil && m.Generation.IsHeld(rank)
}

// mapError describes a failure to share memory with ranks. After a timeout, it blames the rank that did
// not respond.
func (m *Mesh) mapError(ctx context.Context, ranks []int, cause error) error {
	err := fmt.Errorf("share memory with %s: %w", m.Health.Phrase(ranks), cause)
	if op, ok := errors.AsType[*transport.OpError](err); ok && op.Peer >= 0 {
		return attributeTimeout(ctx, m.Health, 0, []int{op.Peer}, err)
	}
	return err
}

// stopSharingMemory selects the transports again, without the one for shared memory.
func (m *Mesh) stopSharingMemory(reason string) error {
	m.Local = nil

	var err error
	m.links, err = m.links.without(m.members, exclusion{transport: m.links.memory, reason: reason, sharedMemory: true})
	return err
}

// decideCMA enables CMA if it works on all ranks. Otherwise the first rank that lacks it logs why.
func (m *Mesh) decideCMA(outcomes []string) {
	first := slices.IndexFunc(outcomes, lacksCMA)
	m.Local.CMA = first < 0
	if first != m.rank() {
		return
	}

	inProcess := m.Local.SharedMemory.(transport.Transport).Caps().InProcess
	if !inProcess { // ranks in one process do not need CMA
		m.Health.Logger().Info("cross-memory attach is unavailable, falling back to staging through shared memory",
			"cause", strings.TrimPrefix(outcomes[first], mappedWithoutCMA))
	}
}
