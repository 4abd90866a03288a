package bootstrap

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/engine/ipc"
	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/pipeline"
)

// newMesh returns an unconnected Mesh, which must be closed.
func newMesh(gen *membership.Generation, cfg Config) *Mesh {
	m := &Mesh{
		Generation: gen,
		Health:     health.New(gen, cfg.Config),
		cfg:        cfg,
		open:       map[string]openTransport{},
	}
	m.closing, m.cancel = context.WithCancel(context.Background())
	if m.Pinner() == nil { // other groups inherit these, so that a rank names each fallback once
		m.cfg.Pipeline.Pinner = &staging.Pinner{Logger: m.Health.Logger()}
		m.cfg.Pipeline.PeerWarnings = &ipc.Warnings{Logger: m.Health.Logger()}
	}
	return m
}

// Pinner returns the Pinner that m shares with its subgroups and later generations.
func (m *Mesh) Pinner() *staging.Pinner { return m.cfg.Pipeline.Pinner }

// establish connects the members, as drawn in the package comment. parent is the group that m is split
// from, or nil. An error aborts the generation on all ranks.
func (m *Mesh) establish(ctx context.Context, parent *Mesh) error {
	bound, cancel := m.Health.Bind(ctx) // ends when any rank fails
	defer cancel()
	if err := m.runSteps(bound, parent); err != nil {
		return m.fail(ctx, err)
	}

	m.closeUnusedTransports()
	m.warnOfFallbacks()
	m.warnOfFailedNICs()
	m.warnOfGPUDirect()
	if parent == nil { // subgroups do not know each other's warnings
		m.warnOfInterleavedSites()
	}
	m.Health.Attach(m, m.Host)
	return nil
}

// runSteps runs the steps of the bootstrap that involve other ranks.
func (m *Mesh) runSteps(ctx context.Context, parent *Mesh) error {
	if err := m.exchangeMembers(ctx, parent); err != nil {
		return err
	}
	if len(m.Generation.SuspectLink) > 0 {
		if err := m.locate(ctx); err != nil {
			return err
		}
	}
	if err := m.shareMemory(ctx); err != nil {
		return err
	}
	if err := m.connect(ctx, parent); err != nil {
		return err
	}

	if m.Generation.First {
		return nil
	}
	return m.Generation.Confirm(ctx)
}

// fail aborts the generation and returns the most informative error.
func (m *Mesh) fail(ctx context.Context, err error) error {
	if _, missing := errors.AsType[*rdzv.MissingError](err); missing {
		m.Health.AwaitAbort(health.PublishTimeout) // the missing ranks may be waiting for a straggler
	}
	first := m.Health.Fail(ctx, err)

	// An error that has passed through the store keeps its text, but wraps only one sentinel error. Prefer
	// err, with all its causes, if it says the same. All ranks find the same mismatch of settings,
	// and the same unreachable ranks.
	if errors.Is(err, errs.ErrConfigMismatch) || errors.Is(err, membership.ErrUnreachable) || m.isOwnEarlyFailure(first, err) {
		return err
	}
	return first
}

// isOwnEarlyFailure reports whether first, the group's error, is the published copy of err, with which
// this rank failed before the exchange of member records was complete.
func (m *Mesh) isOwnEarlyFailure(first, err error) bool {
	e, ok := errors.AsType[*errs.RankError](first)
	if !ok || e.Rank != m.rank() || m.members != nil {
		return false
	}
	return strings.HasSuffix(e.Error(), ": "+err.Error())
}

// allGather exchanges one value per rank through the store, as JSON. what names the value in errors.
func allGather[T any](ctx context.Context, m *Mesh, what string, own T) ([]T, error) {
	encoded, err := json.Marshal(own)
	if err != nil {
		return nil, err
	}
	texts, err := m.Generation.AllGather(ctx, string(encoded))
	if err != nil {
		return nil, err
	}

	values := make([]T, len(texts))
	for rank, text := range texts {
		if err := json.Unmarshal([]byte(text), &values[rank]); err != nil {
			return nil, fmt.Errorf("malformed %s from rank %d: %w", what, m.Health.LaunchRank(rank), err)
		}
	}
	return values, nil
}

// exchangeMembers exchanges addresses and selects the transports. The result is the same on all ranks.
func (m *Mesh) exchangeMembers(ctx context.Context, parent *Mesh) error {
	self := member{WireVersion: wire.Version, Settings: m.settings(), Location: m.cfg.Location, CPUs: readCPUReport(m.cfg.OnlineCPUs)}
	self.Reported = strings.Join(m.cfg.reported, "\n")
	self.HasGPU = m.cfg.Device != nil

	// All ranks use one profile. Rank 0 publishes it, unless they all have it from the parent.
	var inherited *calibration.Profile
	if parent != nil {
		inherited = parent.Profile
	} else if m.rank() == 0 {
		self.Profile = m.cfg.Profile
	}
	if err := m.openTransports(ctx, &self); err != nil {
		return err
	}

	common, own := self.encode()
	records, err := m.Generation.AllGather(ctx, common, own)
	if err != nil {
		return err
	}
	members, err := decodeMembers(records, inherited)
	if err != nil {
		return err
	}
	for rank := range members {
		members[rank].Member = &m.Generation.Members[rank]
	}
	inferMachines(members)
	return m.adoptMembers(members)
}

// adoptMembers derives the shape of the group from the records of all ranks. It sets m.members only if
// it succeeds, which is how other code tells that the exchange is complete.
func (m *Mesh) adoptMembers(members []member) error {
	if err := checkSettings(members); err != nil {
		return err
	}
	var err error
	m.links, err = selectTransports(members, m.links.excluded...)
	if err != nil {
		return err
	}
	m.describeHost(members)
	for _, o := range m.open {
		m.configure(o.tr)
	}

	m.members = members
	m.Profile = members[0].Profile
	m.cfg.reported = reportedByAny(members)
	ownMachine := members[m.rank()].machine()
	for rank := range members {
		if members[rank].machine() == ownMachine {
			m.HostRanks = append(m.HostRanks, rank)
		}
	}
	m.orderRing()
	m.sizeScratch()
	return nil
}

// sizeScratch selects the sub-chunk size, and creates a pool that suits it.
func (m *Mesh) sizeScratch() {
	m.coarse = slices.ContainsFunc(m.members, func(r member) bool { return r.HasGPU })

	c := m.pipelineConfig()
	m.SubChunk = c.MaxSubChunk()
	limit := c.PoolLimit(m.cfg.PoolLimit)
	m.pool = mempool.NewPool(mempool.PoolConfig{Limit: limit, Logger: m.Health.Logger()})
}

// settings returns the "name=value" lines that must agree between ranks.
func (m *Mesh) settings() string {
	// Only the first generation compares the sizes that the ranks requested. A rank that joins later
	// may request any size that exceeds its rank.
	size := m.size()
	if m.Generation.First {
		size = m.Generation.Members[m.rank()].WorldSize
	}
	return fmt.Sprintf("%s\nworld size=%d\nring order=%v", m.cfg.terms(), size, m.cfg.RingOrder)
}

// terms returns the settings that a rank can compare with those of a running group before it is admitted.
func (c *Config) terms() string {
	return fmt.Sprintf("protocol version=%d\n%s\nminimum size=%d\nplaintext (RINGO_PLAINTEXT)=%v",
		wire.Version, c.Settings, c.MinSize, c.Plaintext)
}

// pipelineConfig completes Config.Pipeline with what is known about this generation.
func (m *Mesh) pipelineConfig() pipeline.Config {
	c := m.cfg.Pipeline
	c.WorldSize = m.size()
	c.Host = m.Host
	c.Logger = m.Health.Logger()
	c.Log = &m.Health.Ops
	c.Coarse = m.coarse
	if m.cfg.Conns == 0 { // connections that the user has not asked for must not slow down small calls
		c.MinStriped = minStriped
		c.Ports = m.fewestPorts()
	}
	if m.Depth != 0 { // set by connect
		c.Depth = m.Depth
		m.fitToPath(&c)
		m.allowPacing(&c)
	}
	return c
}

// minStriped is the pipeline.Config.MinStriped for connections on different NICs. Less data makes
// too few sub-chunks to pay for a fingerprint on each connection.
const minStriped = 512 << 10
