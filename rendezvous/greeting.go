package rendezvous

import (
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"
	"time"
)

// hello is what both ends of a store's connection say once each has proved
// that it knows the token: who they are. It is written as JSON.
type hello struct {
	Job     string `json:"job"`
	Name    string `json:"name"` // of the process in its job, as in "rank 3"
	Host    string `json:"host"`
	PID     int    `json:"pid"`
	Process string `json:"process"`        // tells it from all other processes
	Probe   bool   `json:"asks,omitempty"` // only who serves the store, and goes
	Server  string `json:"server,omitempty"`
	Since   int64  `json:"since,omitempty"` // when the server began, in Unix seconds
	// PIDNamespace tells the processes among which PID is valid, if the system says it.
	PIDNamespace string `json:"numbering,omitempty"`
}

// maxHello is the longest greeting, in bytes.
const maxHello = 4 << 10

// thisProcess is a random name, and the host's.
var thisProcess = sync.OnceValues(func() (process, host string) {
	host, _ = os.Hostname()
	return nonce(), host
})

// nonce is a random name that nobody else has.
func nonce() string {
	var b [8]byte
	rand.Read(b[:])
	return hex.EncodeToString(b[:])
}

// newHello is the greeting of this process.
func newHello(job, name string) hello {
	process, host := thisProcess()
	return hello{Job: job, Name: name, Host: host, PID: os.Getpid(), Process: process, PIDNamespace: pidNamespace()}
}

func (g hello) encode() []byte {
	b, _ := json.Marshal(g) // cannot fail: strings and numbers only
	return b
}

// label names the process to people.
func (g hello) label() string {
	name := g.Name
	if name == "" {
		name = "a process"
	}
	return fmt.Sprintf("%s (host %s, pid %d)", sanitize(name), sanitize(g.Host), g.PID)
}

// readHello reads the other end's greeting, or what it says instead.
func readHello(conn net.Conn) (g hello, f frame, err error) {
	h, err := readHeader(conn)
	if err == nil && h.key+h.value > maxHello {
		err = fmt.Errorf("%w: greeting of %d bytes", errFrame, h.key+h.value)
	}
	if err == nil {
		f, err = h.readBody(conn, func() {})
	}
	if err == nil && (f.op == opHello || f.op == opInUse) {
		if json.Unmarshal(f.value, &g) != nil {
			err = fmt.Errorf("%w: no greeting", errFrame)
		}
	}
	return g, f, err
}

// sanitize makes a text from outside fit for an error or a log: no control
// characters, and not too many bytes.
func sanitize(text string) string {
	quoted := strconv.Quote(text[:min(len(text), 300)])
	return quoted[1 : len(quoted)-1]
}

// InUseError says that a store is taken by another job, or by another process
// that serves this one.
type InUseError struct {
	Location string    // where the store is
	LocalJob string    // this process' job
	Job      string    // whose store it is
	Server   string    // who serves it, as in "rank 0 (host node-3, pid 12)"
	Since    time.Time // when that began
}

// Error says who is there, and what to do.
func (e *InUseError) Error() string {
	since := e.Since.Format(time.TimeOnly)
	if time.Since(e.Since) > 12*time.Hour {
		since = e.Since.Format(time.DateTime)
	}
	if e.Job == e.LocalJob {
		return fmt.Sprintf("%s is in use by %s, which has served %s there since %s: end it, or give this run another place (RINGO_STORE, or the launcher's port) and, if runs overlap, a RINGO_JOB of its own",
			e.Location, e.Server, describeJob(e.Job), since)
	}
	return fmt.Sprintf("%s is in use by %s, which has served %s there since %s; this is %s: give it another place (RINGO_STORE, or the launcher's port)",
		e.Location, e.Server, describeJob(e.Job), since, describeJob(e.LocalJob))
}

func describeJob(job string) string {
	if job == "" {
		return "a job without a name"
	}
	return "job " + strconv.Quote(sanitize(job))
}

// inUseError is the error of a place where somebody else serves a store.
func (g hello) inUseError(location, localJob string) *InUseError {
	return &InUseError{Location: location, LocalJob: localJob, Job: g.Job, Server: g.label(), Since: time.Unix(g.Since, 0)}
}
