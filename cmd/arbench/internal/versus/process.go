package versus

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
)

// exitGrace is how long a command has to exit after its control connections close.
const exitGrace = 3 * time.Second

// process is a started Command, whose ranks follow the control protocol.
//
//	launch ──▶ connecting ──all ranks sent a Hello──▶ ready ◀──▶ measuring
//	               │                                    │            │
//	               └───────── fail ──▶ exited ◀── close ┘◀── fail ───┘
//
// The caller makes all transitions. The command may end by itself at any time; the caller then gets an
// I/O error and calls fail.
type process struct {
	version   string
	placement placement
	conns     []net.Conn         // in order of arrival
	replies   []*bufio.Reader    // of conns
	kill      context.CancelFunc // kills the command's process group
	exited    chan struct{}
	status    error // exit status and output; valid once exited is closed
}

// launch starts c in its own process group and waits until all its ranks have connected.
func launch(ctx context.Context, c Command) (*process, error) {
	host, listenAddress := "127.0.0.1", "127.0.0.1:0"
	if len(c.hosts) > 0 {
		host, listenAddress = c.hosts[0], ":0"
	}
	if env.Get("RINGO_NETWORK") != "" { // accept connections only at the address that the ranks dial
		listenAddress = net.JoinHostPort(host, "0")
	}
	listener, err := net.Listen("tcp", listenAddress)
	if err != nil {
		return nil, err
	}
	defer listener.Close()
	stopWatching := context.AfterFunc(ctx, func() { listener.Close() }) // ends accept
	defer stopWatching()

	token := rand.Text()
	port := listener.Addr().(*net.TCPAddr).Port
	env := []string{fmt.Sprintf("%s=%s %d %s", workload.ControlVariable, host, port, token)}

	if c.sharesBarrier() {
		barrier, err := workload.CreateBarrier(c.connections, c.hasOwnCPUs())
		if err != nil {
			return nil, err
		}
		defer os.Remove(barrier) // the ranks map it before they connect
		env = append(env, workload.BarrierVariable+"="+barrier)
	}

	if c.measuresDistance {
		line, err := workload.CreateLine()
		if err != nil {
			return nil, err
		}
		defer os.Remove(line) // the ranks map it before they connect
		env = append(env, workload.LineVariable+"="+line)
	}

	if c.peer == "gloo" { // rank 0 serves PyTorch's store
		storePort, err := reservePort()
		if err != nil {
			return nil, err
		}
		env = append(env, "MASTER_ADDR="+host, fmt.Sprint("MASTER_PORT=", storePort))
	}

	// ctx limits only the start. The command and its store live as long as running.
	running, kill := context.WithCancel(context.Background())
	if c.isRingo() && len(c.hosts) > 0 {
		storeEnv, err := serveStore(ctx, running, host, listenAddress)
		if err != nil {
			kill()
			return nil, err
		}
		env = append(env, storeEnv...)
	}

	p := &process{kill: kill, exited: make(chan struct{})}
	cmd := groupCommand(running, c.args, slices.Concat(os.Environ(), c.env, env))
	go func() {
		p.runToExit(cmd)
		listener.Close() // ends accept if the command exited before its ranks connected
	}()
	if !p.accept(listener, token, c.connections) {
		return nil, p.fail(ctx)
	}
	return p, nil
}

// reservePort returns a port on which another process can listen. It leaves the port in TIME_WAIT, so
// that the kernel does not assign it to one of the other commands, which start at the same time.
func reservePort() (int, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return 0, err
	}
	defer listener.Close()

	client, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		return 0, err
	}
	defer client.Close()

	server, err := listener.Accept()
	if err != nil {
		return 0, err
	}
	return listener.Addr().(*net.TCPAddr).Port, server.Close() // the side that closes first enters TIME_WAIT
}

// serveStore serves the store of Ringo's ranks until running is done. It returns the variables with
// which they reach it at host.
func serveStore(ctx, running context.Context, host, listenAddress string) ([]string, error) {
	jobToken := rand.Text() // not the control token, which the control connections send in the clear
	store, err := rdzv.Serve(ctx, listenAddress, rdzv.ServerConfig{
		Token: []byte(jobToken),
		TLS:   launcher.TLSFiles(env.Get),
		Job:   "vs",
		Name:  "arbench",
	})
	if err != nil {
		return nil, err
	}
	context.AfterFunc(running, func() { store.Close() })

	_, port, _ := net.SplitHostPort(store.Addr())
	return []string{"RINGO_STORE=ringo://" + net.JoinHostPort(host, port), "RINGO_JOB=vs", "RINGO_TOKEN=" + jobToken}, nil
}

// groupCommand returns a command that runs in a process group of its own. Canceling it kills the whole
// group.
func groupCommand(ctx context.Context, args, env []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env = env
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = exitGrace
	return cmd
}

// runToExit runs cmd, sets p.status and closes p.exited.
func (p *process) runToExit(cmd *exec.Cmd) {
	out, err := cmd.CombinedOutput()
	if cmd.Process != nil {
		_ = cmd.Cancel() // kill leftover children
	}

	// Only fail reads the status, and then even a successful exit was premature.
	if err == nil {
		err = errors.New("exited early")
	}
	p.status = fmt.Errorf("%w: %.300s", err, oneLine(string(out)))
	p.kill() // the command is gone, but this also closes its store
	close(p.exited)
}

// accept waits until each of n ranks has presented token. Meanwhile it serves their relay requests, and
// ignores other connections. It reports false if l is closed first.
func (p *process) accept(l net.Listener, token string, n int) bool {
	p.placement = make(placement, n)
	var mu sync.Mutex // guards p during the handshakes
	relay := relay{received: make(chan struct{})}
	isToken := func(text string) bool { return subtle.ConstantTimeCompare([]byte(text), []byte(token)) == 1 }

	// Each handshake has a goroutine, so that a silent stranger cannot delay the ranks.
	var handshakes sync.WaitGroup
	accepting, stopAccepting := context.WithCancel(context.Background())
	for {
		conn, err := l.Accept()
		if err != nil {
			break
		}
		handshakes.Go(func() {
			cancelClose := context.AfterFunc(accepting, func() { conn.Close() }) // ends readLine
			reader := bufio.NewReader(conn)
			line := readLine(reader)
			if presented, value, isRelay := workload.ParseRelay(line); isRelay && isToken(presented) {
				relay.answer(accepting, conn, value)
			}
			hello, isHello := workload.ParseHello(line)

			mu.Lock()
			defer mu.Unlock()
			stillOpen := cancelClose()
			if !stillOpen || !isHello || !isToken(hello.Token) || !p.awaits(hello.Rank) {
				conn.Close()
				return
			}
			p.addRank(hello, conn, reader)
			if len(p.conns) == n {
				l.Close() // ends the loop
			}
		})
	}

	stopAccepting()
	handshakes.Wait()
	return len(p.conns) == n
}

// readLine returns the first line of a connection, or "" if there is none.
func readLine(reader *bufio.Reader) string {
	line, err := reader.ReadSlice('\n') // limited to the size of the buffer
	if err != nil {
		return ""
	}
	return string(line)
}

// A relay passes a value, such as NCCL's ID, from one rank to all. It is safe for concurrent use.
type relay struct {
	once     sync.Once
	value    string // valid once received is closed
	received chan struct{}
}

// answer writes the first value that any rank has offered to conn. offered may be empty.
func (r *relay) answer(ctx context.Context, conn net.Conn, offered string) {
	if offered != "" {
		r.once.Do(func() {
			r.value = offered
			close(r.received)
		})
	}

	select {
	case <-r.received:
		fmt.Fprintln(conn, r.value) // the rank reports a failure
	case <-ctx.Done():
	}
}

// awaits reports whether rank belongs to the command and has not connected yet.
func (p *process) awaits(rank int) bool {
	return rank < len(p.placement) && p.placement[rank].Host == ""
}

func (p *process) addRank(hello workload.Hello, conn net.Conn, reader *bufio.Reader) {
	p.version = hello.Version
	p.placement[hello.Rank] = hello.Location
	p.conns = append(p.conns, conn)
	p.replies = append(p.replies, reader)
}

// measure runs one case. After an error, only close may be called.
func (p *process) measure(ctx context.Context, c workload.Case) (workload.Result, error) {
	for _, conn := range p.conns {
		if _, err := fmt.Fprintln(conn, c.Operation, c.Bytes, c.Data); err != nil {
			return workload.Result{}, p.fail(ctx)
		}
	}
	line, err := p.receive(ctx)
	if err != nil {
		return workload.Result{}, err
	}
	return workload.ParseResult(line)
}

// receive reads a line from every rank. All ranks send the same line.
func (p *process) receive(ctx context.Context) (string, error) {
	stopWatching := context.AfterFunc(ctx, p.disconnect) // ends the read
	defer stopWatching()

	var line string
	for _, r := range p.replies {
		var err error
		if line, err = r.ReadString('\n'); err != nil {
			return "", p.fail(ctx)
		}
	}
	return oneLine(line), nil
}

// fail stops the command after an I/O error and returns the underlying cause: the end of ctx, or else
// the command's own failure.
func (p *process) fail(ctx context.Context) error {
	if cause := context.Cause(ctx); cause != nil {
		p.kill() // it may be hung, so it gets no grace period
		p.close()
		return cause
	}
	p.close()
	return p.status
}

// disconnect closes the control connections, which tells the ranks to exit.
func (p *process) disconnect() {
	for _, conn := range p.conns {
		conn.Close()
	}
}

// close waits for the command to exit, and kills it after exitGrace.
func (p *process) close() {
	p.disconnect()
	timer := time.AfterFunc(exitGrace, p.kill)
	defer timer.Stop()
	<-p.exited
}

// oneLine replaces each run of white space in s with one space.
func oneLine(s string) string { return strings.Join(strings.Fields(s), " ") }
