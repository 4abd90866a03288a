package versus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

const (
	ncclProgram    = "all_reduce_perf"
	ncclIterations = 20
)

// ncclTests is a session that runs nccl-tests once per case. It uses GPU memory and no barrier
// between iterations, so its results are a reference point and not directly comparable.
type ncclTests struct {
	ranks    int
	datatype string
}

func (n ncclTests) measure(ctx context.Context, c workload.Case) (workload.Result, error) {
	size := strconv.Itoa(c.Bytes)
	cmd := exec.CommandContext(ctx, ncclProgram, "-g", strconv.Itoa(n.ranks), "-b", size, "-e", size,
		"-d", strings.TrimSuffix(n.datatype, "32"), "-o", "sum", "-c", "1", "-n", strconv.Itoa(ncclIterations))
	cmd.WaitDelay = exitGrace
	out, err := cmd.CombinedOutput()
	if err != nil {
		return workload.Result{}, fmt.Errorf("%w: %.300s", cmp.Or(context.Cause(ctx), err), oneLine(string(out)))
	}
	return parseNCCL(string(out))
}

func (ncclTests) close() {}

// parseNCCL returns the in-place columns of the first row of an nccl-tests table. nccl-tests
// reports only the mean, which is used for all times.
func parseNCCL(table string) (workload.Result, error) {
	for line := range strings.Lines(table) {
		f := strings.Fields(line)
		if len(f) < 13 {
			continue
		}
		if _, err := strconv.Atoi(f[0]); err != nil {
			continue
		}
		t, err := strconv.ParseFloat(f[9], 64)
		if err != nil || !(t > 0) {
			return workload.Result{}, fmt.Errorf("nccl-tests: invalid time %q", f[9])
		}
		wrong, err := strconv.Atoi(f[12])
		if err != nil {
			return workload.Result{}, fmt.Errorf("nccl-tests: not checked (#wrong is %q)", f[12])
		}
		return workload.Result{Iterations: ncclIterations, Min: t, Median: t, P99: t, Mean: t, Wrong: wrong}, nil
	}
	return workload.Result{}, errors.New("nccl-tests: no rows")
}
