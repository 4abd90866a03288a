package ranks

import (
	"errors"
	"os"
	"syscall"
	"time"
)

const (
	// maxPipeContent exceeds the capacity of a pipe. It ends the reading of a pipe that a child keeps filling.
	maxPipeContent = 4 << 20

	// maxReadAhead is how much the children of an exited process may write without waiting for a slow reader, which
	// would otherwise use up their grace period.
	maxReadAhead = 32 << 20
)

// An outputPipe carries one output stream of a process and its children. One goroutine runs copy. Another calls
// catchUp when the process has exited, and then finish.
type outputPipe struct {
	from *os.File // the read end
	to   Output
	buf  []byte

	exited    chan struct{} // closed by catchUp
	caughtUp  chan struct{} // closed once all output of the process itself has been passed on
	finishing chan struct{} // closed by finish
	ended     chan struct{} // closed when copy returns
}

func newOutputPipe(from *os.File, to Output) *outputPipe {
	return &outputPipe{
		from:      from,
		to:        to,
		buf:       make([]byte, 32<<10),
		exited:    make(chan struct{}),
		caughtUp:  make(chan struct{}),
		finishing: make(chan struct{}),
		ended:     make(chan struct{}),
	}
}

// copy passes on the stream until all writers have closed it, or finish is called.
func (p *outputPipe) copy() {
	defer close(p.ended)
	defer p.to.Flush()

	if isOpen := p.copyUntil(p.exited, 0); !isOpen {
		return
	}

	_ = p.from.SetReadDeadline(time.Time{}) // undoes interrupt
	close(p.caughtUp)
	p.copyUntil(p.finishing, maxReadAhead)
}

// copyUntil passes on what is written until stop is closed by interrupt, and reports whether a writer still has the
// pipe open. After the first readAhead bytes, it makes the writers wait for a slow reader.
func (p *outputPipe) copyUntil(stop <-chan struct{}, readAhead int) (isOpen bool) {
	for {
		if readAhead <= 0 {
			select {
			case <-p.to.Ready():
			case <-stop:
			}
		}

		n, err := p.from.Read(p.buf)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return p.copyContent()
		}
		if err != nil {
			return false
		}

		_, _ = p.to.Write(p.buf[:n])
		readAhead = max(readAhead-n, 0)
	}
}

// copyContent passes on what the pipe holds without waiting for more, and reports whether a writer still has it open.
func (p *outputPipe) copyContent() (isOpen bool) {
	raw, err := p.from.SyscallConn()
	if err != nil {
		return false
	}

	for copied := 0; copied < maxPipeContent; {
		n := 0 // negative if the pipe, which does not block, is empty
		_ = raw.Control(func(fd uintptr) { n, _ = syscall.Read(int(fd), p.buf) })
		if n <= 0 {
			return n < 0
		}

		_, _ = p.to.Write(p.buf[:n])
		copied += n
	}
	return true
}

// interrupt makes the call of copyUntil with the channel stop return.
func (p *outputPipe) interrupt(stop chan struct{}) {
	_ = p.from.SetReadDeadline(time.Now()) // pipes support deadlines
	close(stop)
}

// catchUp returns once everything that has been written so far is passed on.
func (p *outputPipe) catchUp() {
	p.interrupt(p.exited)
	select {
	case <-p.caughtUp:
	case <-p.ended:
	}
}

// finish passes on what has been written so far, and closes the pipe.
func (p *outputPipe) finish() {
	p.interrupt(p.finishing)
	<-p.ended
	p.from.Close()
}

func (p *outputPipe) hasEnded() bool {
	select {
	case <-p.ended:
		return true
	default:
		return false
	}
}
