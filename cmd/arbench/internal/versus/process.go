package versus

import (
	"bufio"
	"cmp"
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
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// exitGrace is how long a command has to exit after its control connections close.
const exitGrace = 3 * time.Second

// process is a started Command, whose ranks follow the control protocol.
type process struct {
	version   string
	placement placement
	conns     []net.Conn
	replies   []*bufio.Reader
	kill      context.CancelFunc
	exited    chan struct{}
	status    error // exit status and output; valid once exited is closed
}

// launch starts c in its own process group and waits until all its ranks have connected.
func launch(ctx context.Context, c Command) (*process, error) {
	host, listen, token := "127.0.0.1", "127.0.0.1:0", rand.Text()
	if len(c.hosts) > 0 {
		host, listen = c.hosts[0], ":0"
	}
	l, err := net.Listen("tcp", listen)
	if err != nil {
		return nil, err
	}
	control := fmt.Sprintf("%s=%s %d %s", workload.ControlVariable, host, l.Addr().(*net.TCPAddr).Port, token)
	defer l.Close()
	defer context.AfterFunc(ctx, func() { l.Close() })()

	running, kill := context.WithCancel(context.Background())
	env := []string{control}
	if c.library == ringo && len(c.hosts) > 0 {
		jobToken := rand.Text() // not token, which the control connections send in the clear
		store, err := rendezvous.Serve(ctx, listen, rendezvous.ServerConfig{
			Token: []byte(jobToken), TLS: launcher.TLSFiles(os.Getenv), Job: "vs", Name: "arbench",
		})
		if err != nil {
			kill()
			return nil, err
		}
		context.AfterFunc(running, func() { store.Close() })
		_, port, _ := net.SplitHostPort(store.Addr())
		env = append(env, "RINGO_STORE=ringo://"+net.JoinHostPort(host, port), "RINGO_JOB=vs", "RINGO_TOKEN="+jobToken)
	}
	p := &process{kill: kill, exited: make(chan struct{})}
	cmd := exec.CommandContext(running, c.args[0], c.args[1:]...)
	cmd.Env = slices.Concat(os.Environ(), c.env, env)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = exitGrace
	go func() {
		out, err := cmd.CombinedOutput()
		if cmd.Process != nil {
			_ = cmd.Cancel() // kill leftover children
		}
		p.status = fmt.Errorf("%w: %.300s", cmp.Or(err, errors.New("exited early")), oneLine(string(out)))
		kill()
		close(p.exited)
		l.Close()
	}()
	if !p.accept(l, token, c.connections) {
		return nil, p.fail(ctx)
	}
	return p, nil
}

// accept waits until each of n ranks has presented token, and ignores other connections. It reports
// false if l is closed first.
func (p *process) accept(l net.Listener, token string, n int) bool {
	var mu sync.Mutex
	var handshakes sync.WaitGroup
	accepting, stop := context.WithCancel(context.Background())
	p.placement = make(placement, n)
	for {
		conn, err := l.Accept()
		if err != nil {
			break
		}
		handshakes.Go(func() {
			keep := context.AfterFunc(accepting, func() { conn.Close() })
			reader := bufio.NewReader(conn)
			line, err := reader.ReadSlice('\n') // limited to the size of the buffer
			hello, ok := workload.ParseHello(string(line))
			ok = ok && err == nil && subtle.ConstantTimeCompare([]byte(hello.Token), []byte(token)) == 1
			mu.Lock()
			defer mu.Unlock()
			if !keep() || !ok || hello.Rank >= n || p.placement[hello.Rank].Host != "" {
				conn.Close()
				return
			}
			p.version, p.placement[hello.Rank] = hello.Version, hello.Location
			p.conns, p.replies = append(p.conns, conn), append(p.replies, reader)
			if len(p.conns) == n {
				l.Close()
			}
		})
	}
	stop()
	handshakes.Wait()
	return len(p.conns) == n
}

// receive reads a line from every rank. All ranks send the same line.
func (p *process) receive(ctx context.Context) (line string, err error) {
	defer context.AfterFunc(ctx, p.disconnect)()
	for _, r := range p.replies {
		if line, err = r.ReadString('\n'); err != nil {
			return "", p.fail(ctx)
		}
	}
	return oneLine(line), nil
}

// measure runs one case. After an error, only close may be called.
func (p *process) measure(ctx context.Context, c workload.Case) (workload.Result, error) {
	for _, conn := range p.conns {
		if _, err := fmt.Fprintln(conn, c.Operation, c.Bytes); err != nil {
			return workload.Result{}, p.fail(ctx)
		}
	}
	line, err := p.receive(ctx)
	if err != nil {
		return workload.Result{}, err
	}
	return workload.ParseResult(line)
}

// fail stops the command after an I/O error and returns the underlying cause.
func (p *process) fail(ctx context.Context) error {
	cause := context.Cause(ctx)
	if cause != nil {
		p.kill()
	}
	p.close()
	return cmp.Or(cause, p.status)
}

func (p *process) disconnect() {
	for _, conn := range p.conns {
		conn.Close()
	}
}

func (p *process) close() {
	p.disconnect()
	defer time.AfterFunc(exitGrace, p.kill).Stop()
	<-p.exited
}

func oneLine(s string) string { return strings.Join(strings.Fields(s), " ") }
