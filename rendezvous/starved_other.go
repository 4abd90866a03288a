//go:build !linux

package rendezvous

import "net"

// pidNamespace is not known here, and who lacks a processor neither.
func pidNamespace() string { return "" }

func isCPUStarved(net.Conn, hello) bool { return false }
