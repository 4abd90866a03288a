package bootstrap

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/transport"
)

// checkGPUDirect tests whether the NICs can access Config.Device, and sets m.GPUDirectError and
// m.gpuDirectCauses. The transport would do so on first use anyway, but then every rank would warn.
func (m *Mesh) checkGPUDirect(ctx context.Context) error {
	// All ranks agree on this condition, unlike on those below.
	hasGPU := slices.ContainsFunc(m.members, func(r member) bool { return r.HasGPU })
	if m.NICs == nil || !hasGPU || m.size() == 1 {
		return nil
	}

	var own transport.GPUDirectCause
	checker, canCheck := m.Transport.(transport.GPUDirectChecker)
	if canCheck && m.cfg.Device != nil && m.cfg.Pipeline.GPUPath == pipeline.GPUDirectRDMA {
		// After any other error, the first use of the GPU repeats the test.
		if errors.As(checker.CheckGPUDirect(ctx, m.cfg.Device), &m.GPUDirectError) {
			own = m.GPUDirectError.Cause
		}
	}

	var err error
	m.gpuDirectCauses, err = m.Generation.AllGather(ctx, string(own))
	return err
}

// warnOfGPUDirect logs one warning for each cause in m.gpuDirectCauses, unless the job has already warned
// of it on the same hosts. It comes from the first of the ranks concerned, which knows the details. The
// others log theirs as information.
func (m *Mesh) warnOfGPUDirect() {
	ranksByCause := map[string][]int{}
	for rank, code := range m.gpuDirectCauses {
		if code != "" {
			ranksByCause[code] = append(ranksByCause[code], rank)
		}
	}

	for code, ranks := range ranksByCause {
		hasNewHost := false
		for _, rank := range ranks {
			if m.markReported(m.members[rank].Host + " " + code) {
				hasNewHost = true
			}
		}
		if !hasNewHost || !slices.Contains(ranks, m.rank()) {
			continue
		}

		level := slog.LevelInfo
		if ranks[0] == m.rank() {
			level = slog.LevelWarn
		}
		e := m.GPUDirectError
		m.Health.Logger().Log(context.Background(), level, "GPUDirect RDMA is unavailable, falling back to host memory",
			"device", m.cfg.Device, "affects", m.Health.Phrase(ranks), "cause", e, "fix", e.Fix, e.Cause.Attr())
	}
}
