package remote

import (
	"errors"
	"fmt"
	"io"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/internal/control/notify"
)

// Host is the launcher's end of the connection to an agent. It implements ranks.Host, and is safe for
// concurrent use. A lost connection is not opened again.
type Host struct {
	Name      string // as in the Layout
	Dir       string // working directory of the ranks
	StoreAddr string // the one of Config.StoreAddrs that the host can reach, if any
	Address   string // at which other hosts probably reach this one
	FreePort  string // a TCP port that was free during the setup

	session *session
	conn    *conn
	replies chan message  // the agent's messages during the setup, of which there are at most two
	ended   chan struct{} // closed once lost is set and all processes have their outcomes

	inputOnce sync.Once
	input     chan []byte // the launcher's standard input, which outlasts the restarts of its rank

	mu        sync.Mutex
	processes map[int]*process // those whose output has not ended, by their number in messages
	started   int              // number of processes so far
	lost      error            // why the connection has ended, or is being ended
}

func newHost(name string, s *session, interval time.Duration) *Host {
	h := &Host{
		Name:      name,
		session:   s,
		conn:      newConn(s.reader, s.to),
		replies:   make(chan message, 2),
		ended:     make(chan struct{}),
		processes: map[int]*process{},
	}
	go h.receive()
	go h.conn.keepAlive(interval, launcherPatience, h.ended, func() {
		h.giveUp(fmt.Errorf("no response for %v", launcherPatience*interval))
	})
	return h
}

// setLost records why the connection ends, unless a cause is already known.
func (h *Host) setLost(cause error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.lost == nil {
		h.lost = cause
	}
}

// giveUp ends the connection without waiting for the agent.
func (h *Host) giveUp(cause error) {
	h.setLost(cause)
	h.session.kill()
	h.session.from.Close() // a ControlMaster holds the pipe open even when the client is gone
}

// setSuspended returns once the message is written, or after a second if the connection stalls.
func (h *Host) setSuspended(suspended bool) {
	if !suspended {
		h.conn.send(message{Kind: kindResume})
		return
	}

	h.conn.send(message{Kind: kindSuspend})
	flushed := make(chan error, 1)
	go func() { flushed <- h.conn.flush() }()
	select {
	case <-flushed:
	case <-time.After(time.Second):
	}
}

// setUp sends s, and the program if the agent asks for it, and waits for the agent's report.
func (h *Host) setUp(s *setup, program *source) error {
	h.conn.send(message{Kind: kindSetup, Setup: s})
	for {
		var m message
		select {
		case m = <-h.replies:
		case <-h.ended:
			return fmt.Errorf("lost the connection: %w", h.lost)
		}

		if m.Kind == kindWantProgram {
			if err := h.sendProgram(program); err != nil {
				return err
			}
			continue
		}

		if m.Report.Problem != "" {
			return errors.New(m.Report.Problem)
		}
		h.Dir = m.Report.Dir
		h.StoreAddr = m.Report.StoreAddr
		h.Address = m.Report.Address
		h.FreePort = m.Report.FreePort
		return nil
	}
}

// sendProgram returns only errors in reading the program. A broken connection ends it early.
func (h *Host) sendProgram(program *source) error {
	reader := program.reader()
	chunk := make([]byte, chunkSize)
	for {
		n, err := reader.Read(chunk)
		if err != nil && err != io.EOF {
			return err
		}
		h.conn.send(message{Kind: kindProgram, Data: chunk[:n]})
		if h.conn.flush() != nil || n == 0 {
			return nil
		}
	}
}

// close makes the agent kill any remaining ranks, and waits for the end of the session.
func (h *Host) close() {
	h.session.close()
	<-h.ended
}

// Start implements ranks.Host. Of cmd, it uses only Args, the variables to add in Env, Stdin, and Stdout
// and Stderr, which must be LineWriters. It does not wait for the agent, which reports a program that it
// cannot start as a shell does, with a message and status 126.
func (h *Host) Start(rank int, cmd *exec.Cmd, reporting ranks.Reporting) (ranks.Process, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.lost != nil {
		return nil, fmt.Errorf("host %s is lost (%w)", h.Name, h.lost)
	}

	h.started++
	p := &process{
		host:     h,
		number:   h.started,
		rank:     rank,
		began:    time.Now(),
		stdout:   cmd.Stdout.(*ranks.LineWriter),
		stderr:   cmd.Stderr.(*ranks.LineWriter),
		inputAck: make(chan struct{}, 1),
		exited:   make(chan struct{}),
		drained:  make(chan struct{}),
	}
	h.processes[p.number] = p

	s := &start{Rank: rank, Args: cmd.Args, Env: cmd.Env, HasInput: cmd.Stdin != nil, Reporting: reporting}
	p.send(message{Kind: kindStart, Start: s})
	if s.HasInput {
		h.inputOnce.Do(func() {
			h.input = make(chan []byte)
			go h.readInput(cmd.Stdin)
		})
		go p.sendInput(h.input)
	}
	return p, nil
}

// readInput passes r to h.input. A read cannot be interrupted, so it may outlive the connection.
func (h *Host) readInput(r io.Reader) {
	defer close(h.input)
	for {
		chunk := make([]byte, chunkSize)
		n, err := r.Read(chunk)
		if n > 0 {
			select {
			case h.input <- chunk[:n]:
			case <-h.ended:
				return
			}
		}
		if err != nil {
			return
		}
	}
}

// receive handles the agent's messages until the connection ends, and then gives up the processes.
func (h *Host) receive() {
	defer close(h.ended)

	m, err := h.conn.receive()
	for err == nil {
		h.handle(m)
		m, err = h.conn.receive()
	}

	h.setLost(errors.New(h.session.explain(err)))

	h.mu.Lock()
	defer h.mu.Unlock()
	for _, p := range h.processes {
		p.finish(ranks.Ending{CutOff: p.hasExited})
		if p.hasExited {
			continue
		}
		p.exit(ranks.Outcome{
			Rank:    p.rank,
			PID:     p.pid,
			Status:  ranks.StatusLost,
			Lost:    h.lost,
			Elapsed: time.Since(p.began),
			Part:    p.part,
		})
	}
}

// handle acts on one message. It does not block.
func (h *Host) handle(m message) {
	if m.Kind == kindWantProgram || m.Kind == kindReport {
		h.replies <- m
		return
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	p := h.processes[m.Process]
	if p == nil {
		return // a heartbeat, or a late acknowledgment
	}

	switch m.Kind {
	case kindStarted:
		p.pid = m.PID
	case kindData:
		p.print(m.Stream, m.Data)
	case kindAck:
		p.inputAck <- struct{}{}
	case kindPart:
		p.part = m.Part
	case kindExit:
		p.exit(*m.Outcome)
	case kindDrained:
		p.finish(m.Ending)
	}
}

// process is a ranks.Process on another host.
type process struct {
	host           *Host
	number, rank   int
	began          time.Time
	stdout, stderr *ranks.LineWriter
	inputAck       chan struct{} // has room for the acknowledgment of the one message in flight

	// host.mu protects these.
	pid       int
	part      notify.State
	hasExited bool

	exited  chan struct{} // closed once outcome is set
	outcome ranks.Outcome
	drained chan struct{} // closed once ending is set
	ending  ranks.Ending
}

func (p *process) send(m message) {
	m.Process = p.number
	p.host.conn.send(m)
}

// Forward implements ranks.Process.
func (p *process) Forward(s syscall.Signal) { p.send(message{Kind: kindForward, Signal: s}) }

// Stop implements ranks.Process.
func (p *process) Stop(s syscall.Signal) { p.send(message{Kind: kindStop, Signal: s}) }

// Part implements ranks.Process. The state may be partInterval out of date.
func (p *process) Part() notify.State {
	p.host.mu.Lock()
	defer p.host.mu.Unlock()
	return p.part
}

// Wait implements ranks.Process.
func (p *process) Wait() ranks.Outcome {
	<-p.exited
	return p.outcome
}

// Drain implements ranks.Process.
func (p *process) Drain() ranks.Ending {
	<-p.drained
	return p.ending
}

// print writes output of the process, and acknowledges it once the reader has caught up.
func (p *process) print(stream int, data []byte) {
	to := p.stdout
	if stream == syscall.Stderr {
		to = p.stderr
	}
	_, _ = to.Write(data) // never fails

	go func() {
		select {
		case <-to.Ready():
			p.send(message{Kind: kindAck, Stream: stream})
		case <-p.drained:
		}
	}()
}

// sendInput sends the chunks of input, one at a time, until they end or the process exits.
func (p *process) sendInput(input <-chan []byte) {
	for {
		select {
		case chunk, more := <-input:
			p.send(message{Kind: kindData, Stream: syscall.Stdin, Data: chunk})
			if !more {
				return
			}
		case <-p.exited:
			return
		}

		select {
		case <-p.inputAck:
		case <-p.exited:
			return
		}
	}
}

// exit records the outcome. host.mu must be held.
func (p *process) exit(o ranks.Outcome) {
	o.Host = p.host.Name
	p.part = o.Part
	p.outcome = o
	p.hasExited = true
	close(p.exited)
}

// finish records the end of the output. host.mu must be held.
func (p *process) finish(e ranks.Ending) {
	p.stdout.Flush()
	p.stderr.Flush()
	e.LastOutput = p.stdout.Last()

	p.ending = e
	delete(p.host.processes, p.number)
	close(p.drained)
}
