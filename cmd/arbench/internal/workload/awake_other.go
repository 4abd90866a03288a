//go:build !linux

package workload

import (
	"io"
	"net"
)

// KeepsAwake reports whether Ringo's ranks keep the Go runtime from going idle between requests.
const KeepsAwake = false

func keepAwake(conn net.Conn) (io.ReadWriter, error) { return conn, nil }
