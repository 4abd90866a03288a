//go:build !unix

package rdzv

import "net"

// writeDirectly has to take the lock of conn.Write here, so a preempted writer delays it. The reader
// reports a broken connection.
func writeDirectly(conn net.Conn, b byte) {
	conn.Write([]byte{b})
}
