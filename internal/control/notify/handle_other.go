//go:build !unix

package notify

import (
	"errors"
	"os"
)

// open fails, because "ringo run" does not exist on this platform.
func (Handle) open() (*os.File, error) { return nil, errors.ErrUnsupported }
