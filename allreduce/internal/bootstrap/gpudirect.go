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

// checkGPUDirect tests whether the NICs can access Config.Device, and collects the results of all ranks. The
// transport would run the same test on first use, but then each rank would log its own warning. With all
// results at hand, the job logs only one for each cause.
func (cs *Connections) checkGPUDirect(ctx context.Context) error {
	// This condition is the same on all ranks, so either all or none skip the allGather. The conditions below
	// differ between ranks, and must not return early.
	hasGPU := slices.ContainsFunc(cs.members, func(r member) bool { return r.HasGPU })
	if cs.NICs == nil || !hasGPU || cs.size() == 1 {
		return nil
	}

	usable := false
	checker, canCheck := cs.Transport.(extension.GPUDirectChecker)
	if canCheck && cs.cfg.Device != nil && cs.cfg.Pipeline.GPUPath == job.GPUDirectRDMA {
		// After an error, the first use of the GPU repeats the test.
		cs.gpuDirectFaults, usable, _ = checker.CheckGPUDirect(ctx, cs.cfg.Device)
	}

	var own gpuDirectReport
	for _, fault := range cs.gpuDirectFaults {
		own.Causes = append(own.Causes, fault.Cause)
	}
	if len(own.Causes) > 0 && !usable {
		cs.GPUDirectError = cs.gpuDirectFaults[0]
		own.AllNICs = true
	}

	var err error
	cs.gpuDirectReports, err = allGather(ctx, cs, "result of the GPUDirect test", own)
	return err
}

// A gpuDirectReport is what a rank publishes about its faults.
type gpuDirectReport struct {
	Causes  []string `json:",omitempty"`
	AllNICs bool     `json:",omitempty"` // the rank has no GPUDirect RDMA at all
}

// warnOfGPUDirect logs one warning for each cause in cs.gpuDirectReports, unless the job has already warned
// of it on the same hosts.
func (cs *Connections) warnOfGPUDirect() {
	ranksByCause := map[string][]int{}
	isNew := map[string]bool{}
	for rank, report := range cs.gpuDirectReports {
		for _, code := range report.Causes {
			ranksByCause[code] = append(ranksByCause[code], rank)
			if cs.markReported(cs.members[rank].Host + " " + code) {
				isNew[code] = true
			}
		}
	}

	for _, fault := range cs.gpuDirectFaults {
		if isNew[fault.Cause] {
			cs.logGPUDirectFault(fault, ranksByCause[fault.Cause])
		}
	}
}

// logGPUDirectFault logs a fault of this rank. ranks lists all ranks that have a fault with the same cause. One
// of them logs a warning, and the others log at the level Info. The warning preferably comes from a rank
// whose own NICs have all failed. Another rank may have tested the same NIC from a distant GPU, and wrongly
// suspect the path between the two.
func (cs *Connections) logGPUDirectFault(fault *transport.GPUDirectError, ranks []int) {
	speaker := ranks[0]
	hasNone := func(rank int) bool { return cs.gpuDirectReports[rank].AllNICs }
	if i := slices.IndexFunc(ranks, hasNone); i >= 0 {
		speaker = ranks[i]
	}

	level := slog.LevelInfo
	if speaker == cs.rank() {
		level = slog.LevelWarn
	}

	message := "GPUDirect RDMA is unavailable, falling back to host memory"
	if cs.GPUDirectError == nil {
		message = "GPUDirect RDMA is unavailable on a NIC, whose connections fall back to host memory"
	}
	cs.Health.Logger().Log(context.Background(), level, message,
		"device", cs.cfg.Device, "affects", cs.Health.Phrase(ranks), "cause", fault, "fix", fault.Fix, cause.Code(fault.Cause).Attr())
}
