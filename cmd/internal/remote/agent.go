package remote

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"reflect"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/internal/control/notify"
)

// agentVariable makes this executable run as an agent. Its value is the heartbeat interval.
const agentVariable = "_RINGO_AGENT"

// partInterval is how often the agent looks for changes in the parts of its processes. It must be well
// below the second for which a ranks.Supervisor waits for a process that may have just become a member.
const partInterval = 200 * time.Millisecond

// IsAgent reports whether Connect has started this process, whose main function must then call RunAgent.
// It must also call ranks.RunWatchdog.
func IsAgent() bool { return os.Getenv(agentVariable) != "" }

// An agent runs the processes of one host. One goroutine calls all its methods.
type agent struct {
	conn     *conn
	messages chan message  // from the launcher; closed at the end of the input
	silence  chan struct{} // receives whenever the launcher has been silent for too long
	timeout  time.Duration // see Config.Timeout

	dir     string       // private, and removed by the bootstrap script
	program string       // path
	copy    *programCopy // nil if the host has the program itself
	local   ranks.Local

	children  map[int]*child // those whose output has not ended, by their number in messages
	ends      chan message   // kindExit and then kindDrained of each child
	suspended atomic.Bool    // the launcher is, by Ctrl-Z
}

// A child is a process of an agent.
type child struct {
	ranks.Process
	outputs map[int]*output // by stream
	input   chan []byte     // has room for the one message in flight; nil without input
	part    notify.State    // as last sent
}

// RunAgent serves the launcher on standard input and output until that ends the connection or is lost.
func RunAgent() error {
	interval, err := time.ParseDuration(os.Getenv(agentVariable))
	if err != nil {
		return err
	}
	os.Unsetenv(agentVariable) // a rank may be ringo too

	// A broken connection must not end the agent before its ranks. They would inherit signal.Ignore.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	watchdog, err := ranks.StartWatchdog()
	if err != nil {
		return err
	}
	defer watchdog.Close()
	dir, err := filepath.Abs(filepath.Dir(os.Args[0]))
	if err != nil {
		return err
	}

	a := &agent{
		conn:     newConn(os.Stdin, os.Stdout),
		messages: make(chan message),
		silence:  make(chan struct{}, 1),
		timeout:  agentPatience * interval,
		dir:      dir,
		local:    ranks.Local{Watchdog: watchdog, TempDir: dir},
		children: map[int]*child{},
		ends:     make(chan message),
	}
	go a.receive()
	go a.conn.keepAlive(interval, agentPatience, nil, a.onSilence)

	if m, ok := a.next(); ok {
		a.conn.send(message{Kind: kindReport, Report: a.setUp(m.Setup)})
		return a.serve()
	}
	return nil
}

// receive runs in a goroutine of its own, and feeds a.messages.
func (a *agent) receive() {
	defer close(a.messages)
	for {
		m, err := a.conn.receive()
		if err != nil {
			return
		}
		if m.Kind != kindHeartbeat {
			a.messages <- m
		}
	}
}

// onSilence runs in the goroutine that sends heartbeats.
//
// A suspended launcher sends nothing. If the network fails meanwhile, the agent's own heartbeats make the
// TCP connection of sshd time out.
func (a *agent) onSilence() {
	if a.suspended.Load() {
		return
	}
	select {
	case a.silence <- struct{}{}:
	default:
	}
}

// next returns the next message during the setup, or false if the launcher is gone.
func (a *agent) next() (message, bool) {
	select {
	case m, ok := <-a.messages:
		return m, ok
	case <-a.silence:
		return message{}, false
	}
}

// serve handles messages and exits until the launcher is gone, and then kills the remaining processes. If
// the launcher was only silent, the error tells it why.
func (a *agent) serve() error {
	defer a.killAll()
	ticker := time.NewTicker(partInterval)
	defer ticker.Stop()

	for {
		select {
		case m, ok := <-a.messages:
			if !ok {
				return nil
			}
			a.handle(m)
		case end := <-a.ends:
			a.recordEnd(end)
			a.conn.send(end)
		case <-ticker.C:
			a.sendParts()
		case <-a.silence:
			return fmt.Errorf("killed this host's ranks: no sign of the launcher for %v; raise RINGO_PEER_TIMEOUT to wait longer", a.timeout)
		}
	}
}

// killAll does not report the exits, so that the launcher takes the processes for lost with their host.
func (a *agent) killAll() {
	for _, c := range a.children {
		c.Stop(syscall.SIGKILL)
	}
	for len(a.children) > 0 {
		a.recordEnd(<-a.ends)
	}
}

func (a *agent) handle(m message) {
	switch m.Kind {
	case kindSuspend, kindResume:
		a.suspended.Store(m.Kind == kindSuspend)
	case kindStart:
		if err := a.start(m.Process, m.Start); err != nil {
			text := fmt.Appendf(nil, "ringo: %v\n", err)
			outcome := &ranks.Outcome{Rank: m.Start.Rank, Status: ranks.StatusCannotStart}
			a.conn.send(message{Kind: kindData, Process: m.Process, Stream: syscall.Stderr, Data: text})
			a.conn.send(message{Kind: kindExit, Process: m.Process, Outcome: outcome})
			a.conn.send(message{Kind: kindDrained, Process: m.Process})
		}
	default:
		if c := a.children[m.Process]; c != nil { // otherwise it has exited
			c.handle(m)
		}
	}
}

func (c *child) handle(m message) {
	switch m.Kind {
	case kindForward:
		c.Forward(m.Signal)
	case kindStop:
		c.Stop(m.Signal)
	case kindData:
		c.input <- m.Data
	case kindAck:
		c.outputs[m.Stream].grant()
	}
}

// start starts a process, and a goroutine that sends its exit and the end of its output to a.ends.
func (a *agent) start(number int, s *start) error {
	c := &child{outputs: map[int]*output{
		syscall.Stdout: newOutput(a.conn, number, syscall.Stdout),
		syscall.Stderr: newOutput(a.conn, number, syscall.Stderr),
	}}
	path := a.program
	if a.copy != nil {
		var err error
		if path, err = a.copy.executablePath(); err != nil {
			return err
		}
	}
	cmd := &exec.Cmd{
		Path:   path,
		Args:   s.Args,
		Env:    append(os.Environ(), s.Env...),
		Stdout: c.outputs[syscall.Stdout],
		Stderr: c.outputs[syscall.Stderr],
	}

	var childEnd, toChild *os.File // nil without input, which is harmless for Close
	if s.HasInput {
		var err error
		if childEnd, toChild, err = os.Pipe(); err != nil {
			return err
		}
		cmd.Stdin = childEnd
	}

	for !a.local.MayStart() {
		time.Sleep(ranks.ThrottleInterval)
	}
	p, err := a.local.StartAndReport(s.Rank, cmd, s.Reporting, func(pid int) {
		childEnd.Close()
		a.conn.send(message{Kind: kindStarted, Process: number, PID: pid})
	})
	if err != nil {
		childEnd.Close()
		toChild.Close()
		return err
	}
	c.Process = p
	a.children[number] = c

	if s.HasInput {
		c.input = make(chan []byte, 1)
		go writeInput(toChild, c.input, func() { a.conn.send(message{Kind: kindAck, Process: number}) })
	}
	go func() {
		outcome := p.Wait()
		childEnd.Close() // in case the process has never started
		a.ends <- message{Kind: kindExit, Process: number, Outcome: &outcome}
		a.ends <- message{Kind: kindDrained, Process: number, Ending: p.Drain()}
	}()
	return nil
}

// recordEnd handles a message of a.ends. It removes the child once its output has ended.
func (a *agent) recordEnd(m message) {
	if m.Kind != kindDrained {
		return
	}

	c := a.children[m.Process]
	delete(a.children, m.Process)
	if c.input != nil {
		close(c.input)
	}
}

// sendParts tells the launcher about the processes whose parts have changed.
func (a *agent) sendParts() {
	for number, c := range a.children {
		if part := c.Part(); !reflect.DeepEqual(part, c.part) {
			c.part = part
			a.conn.send(message{Kind: kindPart, Process: number, Part: part})
		}
	}
}

// writeInput writes chunks to a process until there is an empty one, or the process stops reading.
func writeInput(to *os.File, chunks <-chan []byte, acknowledge func()) {
	defer to.Close()
	for chunk := range chunks {
		if len(chunk) == 0 {
			return
		}
		if _, err := to.Write(chunk); err != nil {
			return
		}
		acknowledge()
	}
}

// output is a ranks.Output that sends a stream to the launcher.
type output struct {
	conn            *conn
	process, stream int
	credits         chan struct{} // holds one value for each message that may be sent
}

func newOutput(c *conn, process, stream int) *output {
	o := &output{conn: c, process: process, stream: stream, credits: make(chan struct{}, outputWindow)}
	for range outputWindow {
		o.grant()
	}
	return o
}

// grant allows one more message. The last output of a process needs no credits, so there may be too many.
func (o *output) grant() {
	select {
	case o.credits <- struct{}{}:
	default:
	}
}

func (o *output) Ready() <-chan struct{} { return o.credits }

func (o *output) Write(b []byte) (int, error) {
	o.conn.send(message{Kind: kindData, Process: o.process, Stream: o.stream, Data: b})
	return len(b), nil
}

func (o *output) Flush() {}
