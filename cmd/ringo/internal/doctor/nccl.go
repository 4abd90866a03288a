package doctor

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/nccltests"
	"github.com/ringo-ccl/ringo/internal/report/plural"
	"github.com/ringo-ccl/ringo/reduce"
)

// NCCLTests is a program of nccl-tests or its output. The zero value means no comparison.
type NCCLTests struct {
	program string
	log     *nccltests.Log
}

// OpenNCCLTests reads a log, or checks a program, which may also be in the PATH. A comparison is limited to
// messages of maxBytes.
func OpenNCCLTests(name string, maxBytes int) (NCCLTests, error) {
	f, err := os.Open(name)
	if err != nil {
		if program, notFound := exec.LookPath(name); notFound == nil {
			return checkProgram(program)
		}
		return NCCLTests{}, err
	}
	defer f.Close()

	// Permissions do not tell the two apart, because on some file systems all files are executable.
	content := bufio.NewReader(f)
	if magic, _ := content.Peek(4); string(magic) == "\x7fELF" || strings.HasPrefix(string(magic), "#!") {
		return checkProgram(name)
	}

	log, err := nccltests.Parse(content, filepath.Base(name))
	if err != nil {
		return NCCLTests{}, err
	}
	if smallest := log.Points[0].Bytes; smallest > maxBytes {
		return NCCLTests{}, fmt.Errorf("its smallest size is %s; raise --maxbytes", bench.FormatSize(smallest))
	}
	return NCCLTests{log: log}, nil
}

func checkProgram(name string) (NCCLTests, error) {
	operation := nccltests.OperationOf(filepath.Base(name))
	if operation == "" {
		return NCCLTests{}, errors.New("the name of the program does not say which test it is; want one such as all_reduce_perf")
	}
	if err := nccltests.CheckOperation(operation); err != nil {
		return NCCLTests{}, err
	}

	program, err := filepath.Abs(name)
	if err != nil {
		return NCCLTests{}, err
	}
	_, err = exec.LookPath(program)
	return NCCLTests{program: program}, err
}

// sweep returns what NCCL has measured or will measure, up to maxBytes, or nil if there is no comparison.
func (n NCCLTests) sweep(maxBytes int) *sweep {
	switch {
	case n.program != "":
		sizes := bench.Sizes{First: smallestTimed, Last: maxBytes, Factor: 2}
		return &sweep{Operation: nccltests.OperationOf(filepath.Base(n.program)), Type: reduce.Float32.String(), Sizes: sizes.List()}
	case n.log != nil:
		s := &sweep{Operation: n.log.Operation, Type: n.log.Type}
		for _, p := range n.log.Points {
			if p.Bytes <= maxBytes {
				s.Sizes = append(s.Sizes, p.Bytes)
			}
		}
		return s
	default:
		return nil
	}
}

// planNCCLTests returns a plan that runs the program on the GPUs of the ranks.
func (r *Report) planNCCLTests(c Config) plan {
	gpus := r.classify(func(k *Rank) string { return k.Host + " " + k.GPU })
	command := []string{c.NCCL.program, "-b", strconv.Itoa(smallestTimed), "-e", strconv.Itoa(c.Bytes), "-f", "2", "-g"}

	switch {
	case c.NCCL.log != nil:
		return plan{Skip: "its results are from a log"}
	case c.NCCL.program == "":
		return plan{Skip: "--nccl-tests is not set"}
	case len(gpus) < r.WorldSize:
		return plan{Skip: "NCCL needs a GPU for each rank"}
	case r.numHosts() == 1 && len(r.Ranks[0].GPUs) >= r.WorldSize:
		return plan{Command: append(command, strconv.Itoa(r.WorldSize))}
	case slices.Contains([]string{"openmpi", "mpich", "slurm"}, r.Launcher):
		return plan{Command: append(command, "1"), MPI: true}
	default:
		return plan{Skip: "only mpirun and srun can start it on all ranks; pass its log instead"}
	}
}

// mpiVariable matches the variables by which an MPI program finds its launcher.
var mpiVariable = regexp.MustCompile(`^(OMPI|PMI|PMIX|SLURM|HYDRA)_`)

// runNCCLTests runs the program and records its results on rank 0.
func (p *probe) runNCCLTests(ctx context.Context, plan plan) {
	var err error
	if plan.MPI || p.launch.Rank == 0 {
		err = p.runNCCLCommand(ctx, plan)
	}

	switch {
	case err == nil:
		p.endPath(completed, "")
	case ctx.Err() != nil:
		p.endPath(stopped, err.Error())
	default:
		p.endPath(failed, err.Error())
	}
}

func (p *probe) runNCCLCommand(ctx context.Context, plan plan) error {
	cmd := exec.Command(plan.Command[0], plan.Command[1:]...)
	cmd.Env = os.Environ()
	if !plan.MPI {
		cmd.Env = slices.DeleteFunc(cmd.Env, mpiVariable.MatchString)
	} else if len(p.snapshot().GPUs) == 1 {
		cmd.Env = append(cmd.Env, "NCCL_TESTS_DEVICE=0") // instead of the local rank
	}

	// Only rank 0 prints results, and into a pipe perhaps only at the end, so the limit is for the whole run.
	const timeouts = 5
	var output strings.Builder
	program := child{cmd: cmd, idleTimeout: timeouts * p.Timeout, quit: syscall.SIGTERM}
	program.onLine = func(line string) bool {
		if output.Len() < maxNCCLOutput {
			fmt.Fprintln(&output, line)
		}
		return false
	}
	if err := program.run(ctx); err != nil {
		return fmt.Errorf("%w%s%s", err, beforeQuote, firstErrorLine(output.String()))
	}
	if p.launch.Rank != 0 {
		return nil
	}

	log, err := nccltests.Parse(strings.NewReader(output.String()), filepath.Base(cmd.Path))
	if err != nil {
		return err
	}
	if log.Ranks != 0 && log.Ranks != p.launch.WorldSize {
		return fmt.Errorf("it ran on %s, want %d; build it with MPI=1", plural.Count(log.Ranks, "rank"), p.launch.WorldSize)
	}
	p.update(func(k *Rank) { k.NCCL = log })
	return nil
}

// maxNCCLOutput limits the bytes that are kept of a program's output. It leaves room for NCCL_DEBUG=INFO.
const maxNCCLOutput = 128 << 20

// beforeQuote separates the output of nccl-tests from the rest of an Outcome.Reason.
const beforeQuote = "; output: "

var errorMessage = regexp.MustCompile(`(?i).{0,200}(error|fail|invalid).{0,200}`)

// firstErrorLine skips NCCL's information, which reports harmless failures such as that to find a plug-in.
func firstErrorLine(output string) string {
	for line := range strings.Lines(output) {
		if message := errorMessage.FindString(line); message != "" && !strings.Contains(line, "NCCL INFO") {
			return message
		}
	}
	return "no error message"
}

// A comparison pairs the results of the two libraries.
type comparison struct {
	log         *nccltests.Log
	path        string
	ringo, nccl []nccltests.Point // for the same sizes
}

// comparison returns nil unless both libraries have results, and Ringo's are right.
func (r *Report) comparison() *comparison {
	k := r.find(0)
	if k == nil || k.NCCL == nil {
		return nil
	}

	for _, o := range k.Paths {
		c := &comparison{log: k.NCCL, path: o.Path}
		c.match(o.Comparison)
		isWrong := slices.ContainsFunc(r.Ranks, func(peer Rank) bool { return peer.outcome(o.Path).Wrong.Calls > 0 })
		if len(c.ringo) > 0 && !isWrong {
			return c
		}
	}
	return nil
}

// match pairs each of Ringo's points with NCCL's nearest one. The two round a size to whole blocks differently.
func (c *comparison) match(ringo []nccltests.Point) {
	const tolerance = 0.02
	if len(c.log.Points) == 0 {
		return
	}

	for _, p := range ringo {
		distance := func(q nccltests.Point) float64 { return math.Abs(float64(q.Bytes - p.Bytes)) }
		nearest := slices.MinFunc(c.log.Points, func(a, b nccltests.Point) int { return cmp.Compare(distance(a), distance(b)) })
		if distance(nearest) < tolerance*float64(p.Bytes) {
			c.ringo = append(c.ringo, p)
			c.nccl = append(c.nccl, nearest)
		}
	}
}

func (c *comparison) ncclName() string { return strings.TrimSpace("NCCL " + c.log.Version) }

// checkComparison finds reasons not to trust the comparison.
func (r *Report) checkComparison() {
	c := r.comparison()
	if c == nil {
		return
	}

	const fix = "run both on the same GPUs"
	if c.log.Ranks != 0 && (c.log.Ranks != r.WorldSize || c.log.Hosts != r.numHosts()) {
		text := fmt.Sprintf("NCCL ran with %s, but Ringo with %s", formatJob(c.log.Ranks, c.log.Hosts), formatJob(r.WorldSize, r.numHosts()))
		r.add(ncclDiffers, text, fix, 0)
	}
	if c.path == hostPath {
		r.add(ncclDiffers, "NCCL ran on GPU memory, but Ringo on host memory", fix, 0)
	}
	if len(c.log.Omitted) > 0 {
		text := fmt.Sprintf("the comparison of %s leaves out a part of the log: %s", c.log.Operation, strings.Join(c.log.Omitted, "; "))
		r.add(ncclOmitted, text, "to compare with another part, put it into a file of its own", 0)
	}
	if c.log.Failed {
		r.add(ncclFailed, "nccl-tests has found wrong results", "check the GPUs and the network on which it ran", 0)
	}
}

// writeComparison writes the results of both libraries side by side.
func (r *Report) writeComparison(p *page) {
	c := r.comparison()
	if c == nil {
		return
	}

	t := table{{"size", "Ringo µs", "NCCL µs", "Ringo GB/s", "NCCL GB/s", "Ringo's speed"}}
	for i, ringo := range c.ringo {
		nccl := c.nccl[i]
		t.add(bench.FormatSize(ringo.Bytes),
			fmt.Sprintf("%.1f", ringo.Microseconds), fmt.Sprintf("%.1f", nccl.Microseconds),
			bench.Bandwidth(ringo.BusBW).String(), bench.Bandwidth(nccl.BusBW).String(),
			fmt.Sprintf("%.2f×", nccl.Microseconds/ringo.Microseconds))
	}

	p.WriteString("\n")
	p.printf("", "Path %s beside %s: time and busbw of %s (%s, unregistered, out of place)", c.path, c.ncclName(), c.log.Operation, c.log.Type)
	p.printTable(t)
}
