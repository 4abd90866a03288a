package versus

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

// A session is a started Command.
type session interface {
	// measure runs one case. After an error, only close may be called.
	measure(context.Context, workload.Case) (workload.Result, error)
	close()
}

// exitGrace is how long a command has to exit after its control connections close.
const exitGrace = 3 * time.Second

// process is a session with ranks that follow the control protocol.
type process struct {
	conns   []net.Conn
	replies []*bufio.Reader
	kill    context.CancelFunc
	exited  chan struct{}
	status  error // exit status and output; valid once exited is closed
}

// launch starts c in its own process group and waits until all its ranks have connected. It returns
// the version that they report.
func launch(ctx context.Context, c Command) (session, string, error) {
	dir, err := os.MkdirTemp("", "arbench-vs")
	if err != nil {
		return nil, "", err
	}
	defer os.RemoveAll(dir)
	l, err := net.Listen("unix", filepath.Join(dir, "control"))
	if err != nil {
		return nil, "", err
	}
	defer l.Close()
	defer context.AfterFunc(ctx, func() { l.Close() })()

	running, kill := context.WithCancel(context.Background())
	p := &process{kill: kill, exited: make(chan struct{})}
	cmd := exec.CommandContext(running, c.args[0], c.args[1:]...)
	cmd.Env = slices.Concat(os.Environ(), c.env, []string{workload.ControlVariable + "=" + l.Addr().String()})
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = exitGrace
	go func() {
		out, err := cmd.CombinedOutput()
		if cmd.Process != nil {
			_ = cmd.Cancel() // kill leftover children
		}
		p.status = fmt.Errorf("%w: %.300s", cmp.Or(err, errors.New("exited early")), oneLine(string(out)))
		close(p.exited)
		l.Close()
	}()
	for range c.connections {
		conn, err := l.Accept()
		if err != nil {
			return nil, "", p.fail(ctx)
		}
		p.conns, p.replies = append(p.conns, conn), append(p.replies, bufio.NewReader(conn))
	}
	version, err := p.receive(ctx)
	if err != nil {
		return nil, "", err
	}
	return p, version, nil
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
