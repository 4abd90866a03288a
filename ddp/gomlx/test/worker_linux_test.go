package test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/gomlx/compute"
	_ "github.com/gomlx/compute/gobackend"
	_ "github.com/gomlx/go-xla/compute/xla"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
	"github.com/ringo-ccl/ringo/observe"
)

// A program is what each rank runs. It knows nothing of the faults, and keeps its files in dir.
//
// Besides its result, the tests compare what it leaves there: the latest checkpoint in each directory, and the
// lines of each file, apart from repeated ones.
type program func(backend *gomlx.Backend, dir string) (result, error)

// A result holds numbers by name, such as variables and losses.
type result map[string][]float64

var programs = map[string]program{
	"guide/steps":     trainShuffled,
	"guide/epochs":    trainEpochs,
	"guide/sample":    trainSamples,
	"guide/trainstep": trainWithoutLoop,
	"generator":       drawBatches,
	"mixed":           mixStepsAndRuns,
	"hooks":           trainWithHooks,
	"mining":          mineHardSamples,
	"augmentation":    alternateDatasets,
	"pruning":         pruneTrials,
	"ends":            decayAtEnds,
	"targets":         runToTargets,
	"plateau":         reduceOnPlateau,
	"average":         averageWeights,
	"accumulation":    accumulateGradients,
	"batchnorm":       normalizeBatches,
	"finetune":        fineTune,
	"search":          searchRates,
	"gan":             trainGAN,
	"distill":         distill,
}

// orderVariable is the environment variable that makes the test binary a rank. It holds an order as JSON.
const orderVariable = "TRAINING_TEST_ORDER"

// An order tells the ranks of a launch what to do.
type order struct {
	Program string
	Dir     string // of the program
	Control string // the directory in which the ranks leave their process IDs, their results and the fault's report
	Fault   fault
}

// A fault happens at most once in a launch.
type fault struct {
	Kind      faultKind
	Rank      int           // that causes it
	Operation int           // after the start of which it happens, counting that rank's collectives from 1
	Write     int           // replaces Operation by the start of a checkpoint's files, counting from 1
	Delay     time.Duration // after that
	Gate      string        // a file that the rank first creates; it then waits until the test has removed it
}

type faultKind string

const (
	killOne  faultKind = "kill one rank"
	killAll  faultKind = "kill all ranks"
	stopAll  faultKind = "stop"
	holdOnly faultKind = "only wait at the gate"
)

// A report is what a rank leaves when its program has succeeded.
type report struct {
	Result     result
	Operations int
	Joined     bool // the rank has received the state of a running job
}

func TestMain(m *testing.M) {
	if text := os.Getenv(orderVariable); text != "" {
		ddp.Exit(runRank(text))
	}
	m.Run()
}

func runRank(text string) error {
	var s saboteur
	if err := json.Unmarshal([]byte(text), &s.order); err != nil {
		return err
	}
	if err := os.WriteFile(s.path("pid-", os.Getpid()), nil, 0o666); err != nil {
		return err
	}

	inner, err := compute.New()
	if err != nil {
		return err
	}
	var c ddp.Config
	c.Group.Observer = &s
	backend, err := gomlx.Join(context.Background(), inner, c)
	if err != nil {
		return err
	}
	defer backend.Close()

	s.arm(backend.Job())
	r, err := programs[s.Program](backend, s.Dir)
	if err != nil {
		return err
	}

	s.closing.Store(true)
	if err := backend.Close(); err != nil {
		return err
	}

	s.mu.Lock()
	operations := s.operations
	s.mu.Unlock()

	encoded, err := json.Marshal(report{Result: r, Operations: operations, Joined: backend.Job().JoinedAt() > 0})
	if err != nil {
		return err
	}
	return s.publish(s.path("report-", os.Getpid()), encoded)
}

// A saboteur is the observer that causes the fault of an order.
type saboteur struct {
	order
	job     atomic.Pointer[ddp.Job] // nil unless this rank causes the fault
	closing atomic.Bool             // set just before Backend.Close is called

	// mu guards operations. strike also holds it, so that no operation can start after it has recorded the
	// activity and before it causes the fault.
	mu         sync.Mutex
	operations int
}

func (o order) path(parts ...any) string { return filepath.Join(o.Control, fmt.Sprint(parts...)) }

// publish writes a file that is complete even if the process is killed.
func (o order) publish(path string, data []byte) error {
	temporary := o.path("temporary-", os.Getpid())
	return errors.Join(os.WriteFile(temporary, data, 0o666), os.Rename(temporary, path))
}

func (s *saboteur) arm(job *ddp.Job) {
	if s.Fault.Kind == "" || os.Getenv("RINGO_RANK") != strconv.Itoa(s.Fault.Rank) {
		return
	}

	s.job.Store(job)
	if s.Fault.Write > 0 {
		go s.watchWrites()
	}
}

// watchWrites causes the fault when enough temporary directories of checkpoints have appeared.
func (s *saboteur) watchWrites() {
	seen := map[string]bool{}
	for poll := time.Tick(100 * time.Microsecond); len(seen) < s.Fault.Write; {
		<-poll
		names, _ := filepath.Glob(filepath.Join(s.Dir, "*", "incomplete-*")) // the pattern is valid
		for _, name := range names {
			seen[name] = true
		}
	}
	time.AfterFunc(s.Fault.Delay, s.strike)
}

func (s *saboteur) WantsSpans() bool { return false }

func (s *saboteur) Observe(_ context.Context, e observe.Event) {
	if e.Kind != observe.OperationStarted {
		return
	}

	s.mu.Lock()
	s.operations++
	isDue := s.operations == s.Fault.Operation && s.job.Load() != nil
	s.mu.Unlock()

	switch {
	case isDue && s.Fault.Delay == 0:
		s.strike()
	case isDue:
		time.AfterFunc(s.Fault.Delay, s.strike)
	}
}

// strike causes the fault, unless an earlier process has.
func (s *saboteur) strike() {
	s.mu.Lock()
	defer s.mu.Unlock()

	if exists(s.path("fault")) {
		return
	}
	_ = s.publish(s.path("fault"), []byte(s.activity())) // the test notices if it is missing

	if gate := s.Fault.Gate; gate != "" {
		_ = os.WriteFile(gate, nil, 0o666) // the test notices if it is missing
		for exists(gate) {
			time.Sleep(10 * time.Millisecond) //nolint:forbidigo // it polls for an event: another process removes the file
		}
	}

	switch s.Fault.Kind {
	case holdOnly:
		return
	case stopAll:
		s.job.Load().Stop()
		return
	case killAll:
		names, _ := filepath.Glob(s.path("pid-*")) // the pattern is valid
		for _, name := range names {
			if pid, _ := strconv.Atoi(strings.TrimPrefix(name, s.path("pid-"))); pid != os.Getpid() {
				_ = syscall.Kill(pid, syscall.SIGKILL) // it may have exited
			}
		}
	}
	_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
	select {}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

const closing = "closing"

// activity says what the job is doing.
func (s *saboteur) activity() string {
	if names, _ := filepath.Glob(filepath.Join(s.Dir, "*", "incomplete-*")); names != nil {
		return "writing a checkpoint"
	}

	// Close may return before the stacks are collected, so use a flag instead.
	if s.closing.Load() {
		return closing
	}

	stacks := make([]byte, 1<<20)
	stacks = stacks[:runtime.Stack(stacks, true)]
	for _, known := range [][2]string{
		{"gomlx.(*Backend).Resume", "resuming"},
		{"gomlx.(*saves).endRun", "ending a run"},
		{"gomlx.(*saves)", "saving"},
		{"train.(*Trainer).Eval", "evaluating"},
		{"train.(*Trainer).TrainStep", "training"},
	} {
		if strings.Contains(string(stacks), known[0]) {
			return known[1]
		}
	}
	return "between steps"
}
