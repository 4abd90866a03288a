package workload

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
)

// ControlVariable is the environment variable that tells a rank how to reach "arbench vs". Its value
// is "HOST PORT TOKEN".
const ControlVariable = "ARBENCH_CONTROL"

// HostMemory is the Memory of a rank that uses no GPU.
const HostMemory = "host"

// Location is where a rank's buffers are.
type Location struct {
	Host   string `json:"host"`
	Memory string `json:"memory"` // HostMemory or the PCI address of a GPU
}

func (l Location) String() string {
	if l.Memory == HostMemory {
		return "host memory of " + l.Host
	}
	return "GPU " + l.Memory + " of " + l.Host
}

// Hello is the first line that a rank sends on the control connection.
type Hello struct {
	Token    string
	Rank     int
	Location Location
	Version  string
}

// ParseHello parses "TOKEN RANK HOST MEMORY VERSION" and reports whether the line is valid.
func ParseHello(line string) (Hello, bool) {
	fields := strings.Fields(line)
	if len(fields) < 4 {
		return Hello{}, false
	}
	rank, err := strconv.Atoi(fields[1])
	if err != nil || rank < 0 {
		return Hello{}, false
	}

	return Hello{
		Token:    fields[0],
		Rank:     rank,
		Location: Location{Host: fields[2], Memory: fields[3]},
		Version:  strings.Join(fields[4:], " "),
	}, true
}

// ParseRelay parses "TOKEN relay [VALUE]" and reports whether the line is valid.
func ParseRelay(line string) (token, value string, valid bool) {
	token, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
	verb, value, _ := strings.Cut(rest, " ")
	return token, value, verb == "relay"
}

// Dial opens a rank's control connection and sends its [Hello].
func Dial(ctx context.Context, rank int, memory, version string) (net.Conn, error) {
	fields := strings.Fields(os.Getenv(ControlVariable))
	if len(fields) != 3 {
		return nil, fmt.Errorf("%s: want HOST PORT TOKEN", ControlVariable)
	}
	address := net.JoinHostPort(fields[0], fields[1])
	token := fields[2]
	ownHost, err := os.Hostname()
	if err != nil {
		return nil, err
	}

	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	if _, err := fmt.Fprintln(conn, token, rank, ownHost, memory, version); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}
