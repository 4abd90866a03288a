// Command faults runs the fault campaigns of internal/test/e2e/faults. It is in this module because its
// workers use etcd, on which the root module does not depend.
package main

import (
	"os"

	"github.com/ringo-ccl/ringo/internal/test/e2e/faults"
)

func main() { os.Exit(faults.Main()) }
