package bootstrap

import (
	"context"
	"log/slog"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/transport"
)

// checkGPUDirect tests whether the NICs can access Config.Device, and records the faults of all ranks.
// The transport would do so on first use anyway, but then every rank would warn.
func (m *Mesh) checkGPUDirect(ctx context.Context) error {
	// All ranks agree on this condition, unlike on those below.
	hasGPU := slices.ContainsFunc(m.members, func(r member) bool { return r.HasGPU })
	if m.NICs == nil || !hasGPU || m.size() == 1 {
		return nil
	}

	usable := false
	checker, canCheck := m.Transport.(extension.GPUDirectChecker)
	if canCheck && m.cfg.Device != nil && m.cfg.Pipeline.GPUPath == job.GPUDirectRDMA {
		// After an error, the first use of the GPU repeats the test.
		m.gpuDirectFaults, usable, _ = checker.CheckGPUDirect(ctx, m.cfg.Device)
	}

	var own gpuDirectReport
	for _, fault := range m.gpuDirectFaults {
		own.Causes = append(own.Causes, fault.Cause)
	}
	if len(own.Causes) > 0 && !usable {
		m.GPUDirectError = m.gpuDirectFaults[0]
		own.AllNICs = true
	}

	var err error
	m.gpuDirectReports, err = allGather(ctx, m, "result of the GPUDirect test", own)
	return err
}

// A gpuDirectReport is what a rank publishes about its faults.
type gpuDirectReport struct {
	Causes  []string `json:",omitempty"`
	AllNICs bool     `json:",omitempty"` // the rank has no GPUDirect RDMA at all
}

// warnOfGPUDirect logs one warning for each cause in m.gpuDirectReports, unless the job has already warned
// of it on the same hosts.
func (m *Mesh) warnOfGPUDirect() {
	ranksByCause := map[string][]int{}
	isNew := map[string]bool{}
	for rank, report := range m.gpuDirectReports {
		for _, code := range report.Causes {
			ranksByCause[code] = append(ranksByCause[code], rank)
			if m.markReported(m.members[rank].Host + " " + code) {
				isNew[code] = true
			}
		}
	}

	for _, fault := range m.gpuDirectFaults {
		if isNew[fault.Cause] {
			m.logGPUDirectFault(fault, ranksByCause[fault.Cause])
		}
	}
}

// logGPUDirectFault logs a fault of this rank, whose cause the given ranks share. One of them warns, and the
// others log their details as information. A rank whose own NICs fail goes first, because the others may
// blame their distance to the same NIC.
func (m *Mesh) logGPUDirectFault(fault *transport.GPUDirectError, ranks []int) {
	speaker := ranks[0]
	hasNone := func(rank int) bool { return m.gpuDirectReports[rank].AllNICs }
	if i := slices.IndexFunc(ranks, hasNone); i >= 0 {
		speaker = ranks[i]
	}

	level := slog.LevelInfo
	if speaker == m.rank() {
		level = slog.LevelWarn
	}

	message := "GPUDirect RDMA is unavailable, falling back to host memory"
	if m.GPUDirectError == nil {
		message = "GPUDirect RDMA is unavailable on a NIC, whose connections fall back to host memory"
	}
	m.Health.Logger().Log(context.Background(), level, message,
		"device", m.cfg.Device, "affects", m.Health.Phrase(ranks), "cause", fault, "fix", fault.Fix, cause.Code(fault.Cause).Attr())
}
