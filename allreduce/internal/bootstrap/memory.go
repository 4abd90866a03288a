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

// Each rank publishes the outcome of mapping shared memory as a string. After a success, that is one of these
// values. Any other string is the reason why the mapping failed. CMA is cross-memory attach, with which a
// process reads another's non-shared memory.
const (
	mappedWithCMA    = "+"
	mappedWithoutCMA = "no CMA: " // followed by the cause
)

func lacksCMA(outcome string) bool { return strings.HasPrefix(outcome, mappedWithoutCMA) }

func failedToMap(outcome string) bool { return outcome != mappedWithCMA && !lacksCMA(outcome) }

// shareMemory maps the memory of the local ranks. If that is unsupported on any host, for example for
// lack of space or permission, all hosts fall back to message passing.
func (cs *Connections) shareMemory(ctx context.Context) error {
	if cs.links.memory == "" {
		return nil
	}

	outcome, err := cs.mapLocal(ctx)
	if err != nil {
		return err
	}
	outcomes, err := cs.Generation.AllGather(ctx, outcome)
	if err != nil {
		return err
	}

	if rank := slices.IndexFunc(outcomes, failedToMap); rank >= 0 {
		return cs.stopSharingMemory(fmt.Sprintf("rank %d: %s", cs.Health.LaunchRank(rank), outcomes[rank]))
	}
	if cs.Local != nil {
		cs.decideCMA(outcomes)
	}
	return nil
}

// mapLocal maps the control segments of the local ranks, sets cs.Local and tests CMA. A lack of support
// is an outcome, from which the group can fall back, and not an error.
func (cs *Connections) mapLocal(ctx context.Context) (outcome string, err error) {
	ranks := cs.links.localRanks(cs.rank())
	aloneOnHost := len(ranks) == 1 && len(cs.links.hosts) > 1
	if aloneOnHost { // nothing to map, and no reason to restrict the other hosts
		return mappedWithCMA, nil
	}

	shared := cs.open[cs.links.memory].tr.(extension.SharedMemory)
	addrs := map[int]string{}
	for _, rank := range ranks {
		addrs[rank] = cs.members[rank].endpoint(cs.links.memory).Addr
	}
	err = shared.Map(ctx, addrs, pipeline.SegmentSize(len(addrs)))
	if errors.Is(err, transport.ErrNotSupported) {
		return err.Error(), nil
	}
	if err != nil {
		return "", cs.mapError(ctx, ranks, err)
	}
	cs.Local = &job.LocalGroup{
		SharedMemory: shared,
		Ranks:        ranks,
		Rank:         cs.rank(),
		PeerTimeout:  cs.cfg.PeerTimeout,
		Held:         cs.debuggerHolds,
	}

	// Pause the limit while a debugger holds one of the ranks that share this memory. Check only those, because no
	// other rank can delay the test, and the host may have many more.
	anyHeld := func() bool { return slices.ContainsFunc(ranks, cs.Generation.IsHeld) }
	ctx, cancel := runclock.WithLimit(ctx, cs.cfg.PeerTimeout/2, context.DeadlineExceeded, anyHeld)
	defer cancel()
	if err := cs.cmaProbe.CheckCMA(ctx, cs.Local); err != nil {
		return mappedWithoutCMA + err.Error(), nil
	}
	return mappedWithCMA, nil
}

// debuggerHolds implements LocalGroup.Held: it reports whether this rank should keep waiting for rank because a
// debugger has stopped it. It reports false once the group has failed, or the context of this rank's Close has
// ended.
func (cs *Connections) debuggerHolds(rank int) bool {
	leaving := cs.leaving.Load()
	outOfTime := leaving != nil && (*leaving).Err() != nil
	return !outOfTime && cs.Health.Failure() == nil && cs.Generation.IsHeld(rank)
}

// mapError describes a failure to share memory with ranks. After a timeout, it blames the rank that did
// not respond.
func (cs *Connections) mapError(ctx context.Context, ranks []int, cause error) error {
	err := fmt.Errorf("share memory with %s: %w", cs.Health.Phrase(ranks), cause)
	if op, ok := errors.AsType[*transport.OpError](err); ok && op.Peer >= 0 {
		return attributeTimeout(ctx, cs.Health, 0, []int{op.Peer}, "", err)
	}
	return err
}

// stopSharingMemory selects the transports again, without the one for shared memory.
func (cs *Connections) stopSharingMemory(reason string) error {
	cs.Local = nil

	var err error
	cs.links, err = cs.links.without(cs.members, exclusion{transport: cs.links.memory, reason: reason, sharedMemory: true})
	return err
}

// decideCMA enables CMA if it works on all ranks. Otherwise the first rank that lacks it logs why.
func (cs *Connections) decideCMA(outcomes []string) {
	first := slices.IndexFunc(outcomes, lacksCMA)
	cs.Local.CMA = first < 0
	if first != cs.rank() {
		return
	}

	inProcess := cs.Local.SharedMemory.(transport.Transport).Caps().InProcess
	if !inProcess { // ranks in one process do not need CMA
		cs.Health.Logger().Info("cross-memory attach is unavailable, falling back to staging through shared memory",
			"cause", strings.TrimPrefix(outcomes[first], mappedWithoutCMA))
	}
}
