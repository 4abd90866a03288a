package versus

import (
	"bufio"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strconv"
	"strings"
)

// nccl returns the nccl-tests command. It uses GPU memory and no barrier between iterations, so its
// results are a reference point and not directly comparable.
func nccl(s *Suite, j Job, label string) Command {
	const program = "all_reduce_perf"
	types := map[string]string{"float32": "float", "bfloat16": "bfloat16"}
	c := Command{Format: NCCLTests, Args: []string{program, "-g", strconv.Itoa(j.Ranks), "-b", strconv.Itoa(slices.Min(j.Sizes)),
		"-e", strconv.Itoa(slices.Max(j.Sizes)), "-f", "2", "-d", types[j.Type],
		"-o", "sum", "-c", "1", "-n", strconv.Itoa(ncclIterations)}}
	if _, err := exec.LookPath(program); err != nil {
		c.Missing = "build nccl-tests and put " + program + " on PATH; it needs an NVIDIA GPU for each rank"
	}
	return c
}

// ncclIterations is the number of iterations over which nccl-tests averages.
const ncclIterations = 20

// convertNCCL converts the in-place columns of an nccl-tests table to raw rows. nccl-tests reports
// only the mean, which is used for all time columns. template supplies the remaining fields.
func convertNCCL(in io.Reader, out io.Writer, template row) error {
	scan := bufio.NewScanner(in)
	rows := 0
	for scan.Scan() {
		f := strings.Fields(scan.Text())
		if len(f) < 13 || strings.HasPrefix(f[0], "#") {
			continue
		}
		bytes, err := strconv.ParseInt(f[0], 10, 64)
		if err != nil {
			continue
		}
		micros, err := strconv.ParseFloat(f[9], 64)
		if err != nil {
			return fmt.Errorf("nccl-tests: size %d: invalid time %q", bytes, f[9])
		}
		wrong, err := strconv.ParseInt(f[12], 10, 64)
		if err != nil {
			return fmt.Errorf("nccl-tests: size %d: not checked (#wrong is %q)", bytes, f[12])
		}
		fmt.Fprintf(out, "%s,%s,%d,%d,%d,%.2f,%.2f,%.2f,%d,%.2f,0\n",
			template.Library, template.Config, template.Ranks, bytes, ncclIterations, micros, micros, micros, wrong, micros)
		rows++
	}
	if rows == 0 {
		return fmt.Errorf("nccl-tests: no rows")
	}
	return scan.Err()
}
