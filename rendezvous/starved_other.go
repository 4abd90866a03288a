//go:build !linux

package rendezvous

import "net"

// pidNamespace returns "": CPU starvation is detected only on Linux.
func pidNamespace() string { return "" }

func isCPUStarved(net.Conn, hello) bool { return false }
