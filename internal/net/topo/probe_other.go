//go:build !linux || !cgo

package topo

import "github.com/ringo-ccl/ringo/internal/net/ibv"

// probePort returns the reason why this build cannot use RDMA.
func probePort(*Port) error { return ibv.Load() }
