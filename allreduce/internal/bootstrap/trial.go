package bootstrap

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/sys/runclock"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/transport"
)

// A trialReport is what a rank publishes about its test of a transport.
type trialReport struct {
	Failure string `json:",omitempty"` // empty after a success
	// Incomplete is set if the rank has not tested all its connections, so that no NIC can be blamed.
	Incomplete bool `json:",omitempty"`
	// NICs tells for each NIC that the rank has tried whether a message passed to or from another host.
	NICs map[string]bool `json:",omitempty"`

	err error // the error behind Failure, if it is this rank's own; not published
}

// anyPassed reports whether a message has passed between this rank and another host.
func (r trialReport) anyPassed() bool {
	return slices.Contains(slices.Collect(maps.Values(r.NICs)), true)
}

// A trialFailure is the outcome of a test that has failed on some rank.
type trialFailure struct {
	text string // the same on all ranks
	own  error  // nil unless this rank saw a failure itself
}

// firstFailure returns the failure of the lowest rank that has one, or "".
func firstFailure(reports []trialReport) string {
	for _, r := range reports {
		if r.Failure != "" {
			return r.Failure
		}
	}
	return ""
}

// maxRetrials limits how often a transport is tested again with fewer NICs. Each failed test waits for a peer
// timeout, and the default join timeout must leave time for another transport.
const maxRetrials = 3

// tryAllNICs runs a trial of cs.Transport, in which all ranks exchange test messages with their peers. If the
// trial fails and some NICs have reached no other host, it assigns the NICs again without those and repeats the
// trial, up to maxRetrials times.
//
// It returns nil if a trial succeeds on all ranks, and otherwise the failure of the first trial. An error means
// that the ranks could not agree on the outcome.
func (cs *Connections) tryAllNICs(ctx context.Context, peers []int) (*trialFailure, error) {
	reports, err := cs.tryTransport(ctx, peers)
	if err != nil {
		return nil, err
	}
	failure := &trialFailure{text: firstFailure(reports), own: reports[cs.rank()].err}
	if failure.text == "" {
		return nil, nil
	}
	if ports := cs.failedPorts(); len(ports) > 0 { // without them, some hosts may have no rail in common
		failure.text += "; failed ports: " + strings.Join(ports, ", ")
	}

	layout := cs.cfg.layout
	for range maxRetrials {
		changed, err := cs.avoidUnreachableNICs(ctx, reports)
		if err != nil {
			return nil, err
		}
		if !changed {
			break
		}

		reports, err = cs.tryTransport(ctx, peers)
		if err != nil || firstFailure(reports) == "" {
			return nil, err
		}
		if !slices.ContainsFunc(reports, trialReport.anyPassed) { // the whole fabric is probably blocked
			break
		}
	}

	cs.cfg.layout = layout // the NICs were not to blame, and a later generation may try them again
	return failure, nil
}

// avoidUnreachableNICs assigns the NICs anew after a failed test, and reports whether any rank has given one up.
func (cs *Connections) avoidUnreachableNICs(ctx context.Context, reports []trialReport) (changed bool, err error) {
	incomplete := slices.ContainsFunc(reports, func(r trialReport) bool { return r.Incomplete })
	if incomplete || cs.NICs == nil {
		return false, nil
	}

	// prepareTransport below includes an exchange among all ranks. No rank can therefore dial again before all
	// have disconnected.
	if err := cs.connector.disconnect(); err != nil {
		return false, err
	}
	before := cs.NICs
	firstIndex := cs.connector.firstIndex
	cs.cfg.layout = cs.cfg.layout.without(unreachableNICs(reports, cs.HostRanks))
	if err := cs.prepareTransport(ctx); err != nil {
		return false, err
	}
	cs.connector.firstIndex = firstIndex + MaxConns

	sameFailures := func(a, b transport.NIC) bool { return slices.Equal(a.Failed, b.Failed) }
	return !slices.EqualFunc(before, cs.NICs, sameFailures), nil
}

// unreachableNICs returns the NICs that the given ranks of one host have tried without any success.
func unreachableNICs(reports []trialReport, ranks []int) []string {
	reached := map[string]bool{}
	for _, rank := range ranks {
		for nic, ok := range reports[rank].NICs {
			reached[nic] = reached[nic] || ok
		}
	}

	var unreachable []string
	for nic, ok := range reached {
		if !ok {
			unreachable = append(unreachable, nic)
		}
	}
	return unreachable
}

// tryTransport tests the connections to peers and returns the reports of all ranks.
func (cs *Connections) tryTransport(ctx context.Context, peers []int) ([]trialReport, error) {
	own, err := cs.runTrial(ctx, peers)
	if err != nil {
		return nil, err
	}

	// A rank may have connected before another one failed, so every rank needs all outcomes.
	reports, err := allGather(ctx, cs, "result of the transport test", own)
	if err != nil {
		return nil, err
	}
	reports[cs.rank()].err = own.err
	return reports, nil
}

// runTrial does this rank's part of tryTransport.
//
// If a rank fails before it has sent its test messages, its peers would wait for them until their time is up.
// The rank therefore posts a notice in the store, which ends the trial on all ranks. A rank whose messages were
// sent but got lost posts no notice. The trial then runs to its end, because the outcomes on the other
// connections show which NIC is at fault.
func (cs *Connections) runTrial(ctx context.Context, peers []int) (trialReport, error) {
	limit := cs.trialLimit(ctx)
	trial, endTrial := cs.Generation.WithLimit(ctx, limit, fmt.Errorf("%w after %v", errs.ErrTimeout, limit))
	defer endTrial()

	// The prefix tells a notice about this transport from one about an earlier candidate.
	prefix := cs.links.messages + ": "
	notice := make(chan string, 1)
	ctx, cancel := context.WithCancel(ctx) // ends the goroutine if there is no notice
	defer cancel()
	go func() {
		notice <- cs.awaitFallback(ctx, prefix)
		endTrial()
	}()

	var report trialReport
	err := cs.connector.openPeers(trial, peers)
	if err == nil {
		report.NICs, err = cs.connector.survey(trial, peers)
	}
	posted := report.NICs != nil // so the peers need nothing more from this rank
	if err == nil {
		err = pipeline.CheckPinning(cs.Transport, cs.pipelineConfig(), len(peers))
	}
	if err == nil {
		return report, nil
	}
	if ctx.Err() != nil { // the whole bootstrap has ended, not only the trial
		return report, err
	}

	failure := cs.Health.Attribute(err).Error()
	if posted && len(notice) == 0 {
		report.Failure = failure
		report.err = err
		return report, nil
	}
	if err := cs.postFallback(ctx, prefix, failure); err != nil {
		return report, err
	}
	report.Incomplete = true
	report.Failure = <-notice // another rank's, if that posted its notice first
	if report.Failure == "" { // ctx has ended or the store is lost
		return report, err
	}
	if report.Failure == failure {
		report.err = err
	}
	return report, nil
}

// trialLimit returns how long a trial may take: 1.5 times the peer timeout, but at most half of the time that
// ctx has left. The first value lets the transport diagnose a silent peer by itself, and the limit of one half
// leaves time to try the next transport.
func (cs *Connections) trialLimit(ctx context.Context) time.Duration {
	return runclock.Remaining(ctx, 3*cs.cfg.PeerTimeout) / 2
}

// postFallback posts a fallback notice with the given prefix, unless another rank has already done so.
func (cs *Connections) postFallback(ctx context.Context, prefix, failure string) error {
	last := cs.Generation.State().Notices[membership.Fallback]
	if strings.HasPrefix(last.Text, prefix) {
		return nil
	}
	_, err := cs.Generation.Post(ctx, membership.Fallback, last, prefix+failure)
	return err
}

// awaitFallback returns the rest of the first fallback notice with the given prefix, or "" if ctx is done
// or the store is lost.
func (cs *Connections) awaitFallback(ctx context.Context, prefix string) string {
	for state := range cs.Generation.States(ctx) {
		if state.Lost != nil {
			break
		}
		if failure, ok := strings.CutPrefix(state.Notices[membership.Fallback].Text, prefix); ok {
			return failure
		}
	}
	return ""
}
