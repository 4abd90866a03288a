//go:build !linux

package workload

import (
	"io"
	"net"
)

func keepAwake(conn net.Conn) (io.ReadWriter, error) { return conn, nil }
