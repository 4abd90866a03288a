//go:build !noetcd

// Command faultworker is a rank of the fault campaign in internal/test/e2e/faults. It is in this module
// because the root module does not depend on etcd.
package main

import (
	"os"

	"github.com/ringo-ccl/ringo/internal/test/e2e/faults/worker"
	_ "github.com/ringo-ccl/ringo/rendezvous/etcd"
)

func main() { os.Exit(worker.Main()) }
