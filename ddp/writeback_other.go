//go:build !linux

package ddp

import "os"

// startWriteback does nothing, so Sync stores the whole file.
func startWriteback(*os.File) {}
