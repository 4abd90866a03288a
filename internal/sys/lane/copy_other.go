//go:build !amd64 || purego || race

package lane

const (
	hasFastStrings       = false
	gainsFromNonTemporal = false
)

// copyString copies src to dst.
func copyString(dst, src []byte) { copy(dst, src) }

// copyLines copies src to dst.
func copyLines(dst, src []byte) { copy(dst, src) }
