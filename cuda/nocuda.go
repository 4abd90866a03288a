//go:build !cuda

package cuda

import (
	"fmt"

	"github.com/ringo-ccl/ringo/transport"
)

var errBuild = fmt.Errorf("cuda: %w: this program was built without CUDA; build it with -tags cuda (see docs/CUDA.md)",
	transport.ErrNotSupported)

func open(int) (Device, error) { return nil, errBuild }

func count() (int, error) { return 0, errBuild }
