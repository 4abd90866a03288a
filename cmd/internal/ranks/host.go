package ranks

import (
	"io"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/notify"
)

// A Host starts the processes of ranks on one machine.
type Host interface {
	// Start starts cmd as rank. If rank has had a process before, that must have failed and its Wait must have
	// returned. The new process starts once the children of the old one are gone, but Start does not wait for that.
	Start(rank int, cmd *exec.Cmd, reporting Reporting) (Process, error)
}

// Reporting says whether a process gets a file in which to report its part in the job; see package notify.
type Reporting int

// The values of Reporting.
const (
	NoReporting       Reporting = iota
	OptionalReporting           // unless the host cannot create the file
	RequiredReporting
)

// Remote is the set of a job's other hosts.
type Remote interface {
	// Host returns the host of rank, or nil if it is this one.
	Host(rank int) Host
	// SetSuspended tells the hosts that this process is about to suspend itself, or has resumed. They do not
	// take it for lost in between. It returns once all signals so far are on their way.
	SetSuspended(suspended bool)
	// Abandon stops waiting for hosts that do not respond. Their processes soon exit with StatusLost.
	Abandon()
}

// noRemote is the Remote of a job on one host.
type noRemote struct{}

func (noRemote) Host(int) Host     { return nil }
func (noRemote) SetSuspended(bool) {}
func (noRemote) Abandon()          {}

// A Process is a running rank. Signals also reach its children. It is safe for concurrent use.
//
// The output of a process can outlast it, for example if it passes through tee. Wait and Drain are separate so that
// the Supervisor can act on the exit at once, which keeps failures in their order.
type Process interface {
	// Forward sends s, unless Drain has returned.
	Forward(s syscall.Signal)
	// Stop is like Forward, but also sets Outcome.Stopped.
	Stop(s syscall.Signal)
	// Part returns the last state that the process has reported.
	Part() notify.State
	// Wait passes on the output of the process, and returns when the process has exited and its own output is
	// passed on. It must be called once, soon after Start.
	Wait() Outcome
	// Drain returns when the children of the process have closed its output too, or their grace period has ended;
	// see Local.Grace. The rest of the process group has then been killed. Drain must be called after Wait.
	Drain() Ending
}

// An Output receives one output stream of a rank. Its Write method must neither block nor fail.
type Output interface {
	io.Writer
	// Ready returns a channel from which to receive before a Write, in order to make the rank
	// wait for a slow reader.
	Ready() <-chan struct{}
	// Flush is called at the end of the stream.
	Flush()
}

// Local is the Host on which this process runs. All its methods must be called by one goroutine, which
// must outlive the processes.
type Local struct {
	// Ranks is the initial number of ranks on this host.
	Ranks int
	// Grace is the time in which the children of an exited process may close its output. A replacement waits
	// for them for at most killGrace.
	Grace time.Duration
	// OnReaped, if non-nil, is called from another goroutine as soon as a process has exited.
	OnReaped func(pid int)
	// Watchdog, if non-nil, kills the ranks if this process is killed.
	Watchdog *Watchdog
	// TempDir is where the processes report their parts if this host cannot keep their files in memory. The default
	// is os.TempDir.
	TempDir string

	started []*process       // in the order of their starts, except for those that were queued
	latest  map[int]*process // by rank
}

// Start implements Host. cmd.Stdout and cmd.Stderr may be Outputs. Start closes cmd.ExtraFiles.
func (l *Local) Start(rank int, cmd *exec.Cmd, reporting Reporting) (Process, error) {
	return l.StartAndReport(rank, cmd, reporting, func(int) {})
}

// StartAndReport is like Start, and calls onStart once the process exists. If the process has to wait for the
// children of its predecessor, that call comes later, from Wait.
func (l *Local) StartAndReport(rank int, cmd *exec.Cmd, reporting Reporting, onStart func(pid int)) (Process, error) {
	if l.latest == nil {
		l.latest = map[int]*process{}
		l.prepareThread()
	}
	l.limitThreads(cmd)

	// Even without a file, the process must not inherit that of a job in which this launcher is a rank.
	cmd.Env = append(cmd.Environ(), notify.Variable+"=", notify.HandleVariable+"=")

	p := &process{host: l, rank: rank, cmd: cmd, onStart: onStart, drained: make(chan struct{})}
	if reporting != NoReporting {
		var err error
		p.notifyFile, err = newNotifyFile(l.TempDir, rank, cmd)
		if err != nil && reporting == RequiredReporting {
			return nil, err
		}
	}

	// A child of the previous process may hold a port or a GPU that the new one needs.
	if previous := l.latest[rank]; previous != nil {
		if previous.hasOpenOutput() {
			l.latest[rank] = p
			return &queuedProcess{process: p, previous: previous}, nil
		}
		previous.Drain() // which only has to kill the children
	}

	if err := p.start(); err != nil {
		p.notifyFile.close()
		return nil, err
	}
	l.latest[rank] = p
	l.started = append(l.started, p)
	return p, nil
}

// prepareThread makes the calling goroutine fit to start processes.
func (l *Local) prepareThread() {
	// Pdeathsig fires when the thread that started a rank exits, so this one stays locked for good.
	runtime.LockOSThread()
	l.relaxTimers()
}
