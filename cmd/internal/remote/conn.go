package remote

import (
	"bytes"
	"encoding/gob"
	"io"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/internal/control/notify"
)

// A message passes between the launcher and an agent. Both are the same executable, so there are no
// versions. Each kind uses only the fields that its comment names.
type message struct {
	Kind    kind
	Process int // the launcher's number for a process, in all kinds from kindStart on
	Stream  int // 0, 1 or 2, like the descriptors of the process

	Data    []byte
	Setup   *setup
	Report  *report
	Start   *start
	Signal  syscall.Signal
	PID     int
	Part    notify.State
	Outcome *ranks.Outcome
	Ending  ranks.Ending
}

type kind int

// The kinds of messages, in the order of their first use.
const (
	kindHeartbeat kind = iota // both ways

	kindSetup       // to the agent: Setup
	kindWantProgram // to the launcher: the host does not have the program
	kindProgram     // to the agent: Data, which is empty at the end of the program
	kindReport      // to the launcher: Report

	kindSuspend // to the agent: the launcher will be silent until kindResume
	kindResume  // to the agent

	kindStart   // to the agent: Start
	kindStarted // to the launcher: PID
	kindData    // both ways: Stream and Data, which is empty at the end of standard input
	kindAck     // both ways: the receiver of Stream has room for one more kindData
	kindForward // to the agent: Signal
	kindStop    // to the agent: Signal
	kindPart    // to the launcher: Part
	kindExit    // to the launcher: Outcome. It follows the output of the process itself.
	kindDrained // to the launcher: Ending. It follows the output of the children too.
)

// setup is what the processes of a host have in common.
type setup struct {
	Ranks      int      // initial number on the host
	Dir        string   // working directory of the launcher
	Env        []string // added to the environment of the login
	StoreAddrs []string // see Config
	Program    programInfo
	Grace      time.Duration // see Config

	// LauncherIPs are the addresses of the launcher's host, if the store runs there; see storeAdvice.
	LauncherIPs []netip.Addr
}

// report is the agent's answer to a setup.
type report struct {
	Problem   string // why the host cannot run the job, or ""
	Dir       string // working directory of the ranks
	StoreAddr string // the one of setup.StoreAddrs that works, if any
	Address   string // of the host, on the network of StoreAddr
	FreePort  string
}

// start describes a process.
type start struct {
	Rank      int
	Args      []string
	Env       []string // added to setup.Env
	HasInput  bool
	Reporting ranks.Reporting
}

const (
	chunkSize = 32 << 10 // of the program and of standard input

	// outputWindow is the number of unacknowledged messages of an output stream. The receiver thus never
	// has to stop reading the connection for a slow reader, which would hold up heartbeats and exits too.
	outputWindow = 8
)

// Each side sends a heartbeat per interval, and gives up after a number of silent intervals. The launcher
// waits longer, so that the agent has killed the ranks by the time that the launcher reports them as lost.
const (
	agentPatience    = 10
	launcherPatience = 12
)

// A conn carries messages over a byte stream. One goroutine may call receive, and any may call the rest.
type conn struct {
	decoder *gob.Decoder
	from    io.Reader
	// silence counts the intervals since Read was called, or is negative between calls. A receiver that
	// is busy does not blame the sender.
	silence atomic.Int64

	mu      sync.Mutex // keeps the queue in the order of encoding
	encoder *gob.Encoder
	encoded bytes.Buffer
	queue   ranks.Printer
	to      io.Writer
}

func newConn(from io.Reader, to io.Writer) *conn {
	c := &conn{from: from, to: to}
	c.decoder = gob.NewDecoder(c)
	c.encoder = gob.NewEncoder(&c.encoded)
	return c
}

// send queues m. It does not block, and leaves it to receive to notice a broken connection.
func (c *conn) send(m message) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.encoded.Reset()
	_ = c.encoder.Encode(m) // gob supports all its types, and a bytes.Buffer does not fail
	c.queue.Print(c.to, c.encoded.Bytes())
}

// flush waits until the queued messages are written.
func (c *conn) flush() error { return c.queue.Flush() }

// receive returns the next message, which may be a heartbeat.
func (c *conn) receive() (message, error) {
	var m message
	err := c.decoder.Decode(&m)
	return m, err
}

// Read is for c.decoder.
func (c *conn) Read(b []byte) (int, error) {
	const notReading = -1 << 62
	c.silence.Store(0)
	defer c.silence.Store(notReading)
	return c.from.Read(b)
}

// keepAlive sends heartbeats until done is closed. It calls onSilence after each interval in which
// the other side has been silent for more than patience intervals.
//
// It counts ticks instead of reading the clock, so the time for which this process was suspended is not
// held against the other side.
func (c *conn) keepAlive(interval time.Duration, patience int64, done <-chan struct{}, onSilence func()) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()

	for {
		c.send(message{Kind: kindHeartbeat})
		select {
		case <-ticker.C:
		case <-done:
			return
		}
		if c.silence.Add(1) > patience {
			onSilence()
		}
	}
}
