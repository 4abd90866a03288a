//go:build !unix

package rdzv

import "net"

// writePulse has to take the lock of conn.Write here, so a preempted writer delays it. The reader
// reports a broken connection.
func writePulse(conn net.Conn) {
	conn.Write([]byte{pulseByte})
}
