package rdzv

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// hello is the JSON message with which client and server identify themselves after authentication.
type hello struct {
	Job  string `json:"job"`
	Name string `json:"name"` // for example "rank 3"
	Host string `json:"host"`
	PID  int    `json:"pid"`
	// PIDNamespace identifies the namespace of PID. It is empty if unknown.
	PIDNamespace string `json:"pid_namespace,omitempty"`
	Addr         string `json:"addr,omitempty"` // the sender's end of the connection
	Seen         string `json:"seen,omitempty"` // the receiver's end, as the sender sees it

	// Set by a client:
	Client  string `json:"client,omitempty"`  // random client ID
	Attempt int    `json:"attempt,omitempty"` // counts the client's attempts to reconnect
	Probe   bool   `json:"probe,omitempty"`   // the client only wants the server's hello

	// Set by a server:
	Server   string `json:"server,omitempty"`   // random server ID; a client sends the one it requires
	Since    int64  `json:"since,omitempty"`    // server start time in Unix seconds
	Embedded bool   `json:"embedded,omitempty"` // the server runs inside a rank
	Loopback bool   `json:"loopback,omitempty"` // it listens on loopback only
	Shared   bool   `json:"shared,omitempty"`   // it admits any job
	Durable  bool   `json:"durable,omitempty"`  // it can restart with its state and its ID
	// EmptyFor is the time in milliseconds, rounded up, since the server has started without a state. It is 0 if the
	// server has restored one.
	EmptyFor int64 `json:"empty_for,omitempty"`

	// Set by the receiver, in locate:
	local  bool // PID refers to a process on this host
	direct bool // the connection stays within this host and passes no proxy
}

const (
	// maxHello is the maximum size of an encoded hello, in bytes.
	maxHello = 4 << 10
	// maxUntrustedText is the number of bytes that sanitize keeps.
	maxUntrustedText = 300
)

var hostname = sync.OnceValue(func() string {
	host, _ := os.Hostname()
	return host
})

// nonce returns 64 random bits in hexadecimal.
func nonce() string {
	var b [8]byte
	rand.Read(b[:])
	return hex.EncodeToString(b[:])
}

// newHello returns the hello of this process.
func newHello(job, name string) hello {
	return hello{
		Job:          job,
		Name:         name,
		Host:         hostname(),
		PID:          os.Getpid(),
		PIDNamespace: hostinfo.PIDNamespace(),
	}
}

// encode returns the hello to send on conn.
func (h hello) encode(conn net.Conn) []byte {
	h.Addr = conn.LocalAddr().String()
	h.Seen = conn.RemoteAddr().String()
	b, _ := json.Marshal(h) // cannot fail: strings and numbers only
	return b
}

// label describes the process in errors and logs.
func (h hello) label() string {
	name := cmp.Or(h.Name, "a process")
	return fmt.Sprintf("%s (host %s, pid %d)", sanitize(name), sanitize(h.Host), h.PID)
}

// inUseError returns the error for finding the server h at location.
func (h hello) inUseError(location, localJob string) *InUseError {
	return &InUseError{
		Location: location,
		LocalJob: localJob,
		Job:      h.Job,
		Server:   h.label(),
		Since:    time.Unix(h.Since, 0),
	}
}

// readHello reads the peer's first frame and decodes the hello if the frame carries one.
func readHello(conn net.Conn) (hello, frame, error) {
	head, err := readHeader(conn)
	if err != nil {
		return hello{}, frame{}, err
	}
	if size := head.bodySize(); size > maxHello {
		return hello{}, frame{}, fmt.Errorf("%w: oversized hello (%d bytes)", errFrame, size)
	}
	f, err := head.readBody(conn, ignoreProgress)
	if err != nil {
		return hello{}, frame{}, err
	}
	if f.op != opHello && f.op != opInUse {
		return hello{}, f, nil // a refusal or a protocol violation, which the caller tells apart
	}

	var h hello
	err = json.Unmarshal(f.value, &h)
	h.locate(conn)
	if err != nil {
		return h, f, fmt.Errorf("%w: hello is not valid JSON", errFrame)
	}
	return h, f, nil
}

// sanitize truncates and escapes untrusted text for use in errors and logs.
func sanitize(text string) string {
	if len(text) > maxUntrustedText {
		text = text[:maxUntrustedText]
	}
	quoted := strconv.Quote(text)
	return quoted[1 : len(quoted)-1] // without the quotation marks
}
