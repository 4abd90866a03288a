package ranks

import (
	"bytes"
	"io"
	"sync"
)

// maxQueued is the number of unwritten bytes at which running ranks have to wait for the reader.
const maxQueued = 1 << 20

// Printer serializes the output of all ranks. It writes in the background, so that a slow reader
// cannot delay the handling of exits and signals. The zero value is ready for use.
type Printer struct {
	mu     sync.Mutex
	queue  []chunk
	queued int           // bytes
	done   chan struct{} // closed when the queue is empty; nil while nothing is being written
	err    error
}

type chunk struct {
	to   io.Writer
	text []byte
}

// Print queues text for writing. It does not block.
func (p *Printer) Print(to io.Writer, text []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.queue = append(p.queue, chunk{to, bytes.Clone(text)})
	p.queued += len(text)
	if p.done == nil {
		p.done = make(chan struct{})
		go p.write()
	}
}

// write empties the queue. At most one goroutine runs it, and p.done is non-nil meanwhile.
func (p *Printer) write() {
	p.mu.Lock()
	defer p.mu.Unlock()

	for len(p.queue) > 0 {
		c := p.queue[0]
		p.queue[0] = chunk{} // lets the garbage collector free the text
		p.queue = p.queue[1:]

		// The write may block, and Print must not.
		p.mu.Unlock()
		_, err := c.to.Write(c.text)
		p.mu.Lock()

		p.queued -= len(c.text)
		if p.err == nil {
			p.err = err
		}
	}

	close(p.done)
	p.done = nil
}

// drained returns a channel that is closed when all output is written, or at once if at most
// limit bytes are queued.
func (p *Printer) drained(limit int) <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.queued > limit {
		return p.done
	}
	done := make(chan struct{})
	close(done)
	return done
}

// Flush waits until all output is written and returns the first write error.
func (p *Printer) Flush() error {
	<-p.drained(0)

	p.mu.Lock()
	defer p.mu.Unlock()
	return p.err
}
