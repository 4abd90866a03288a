//go:build !race

package mem

// adviseHuge does nothing because macOS has no transparent huge pages.
func adviseHuge([]byte) {}
