//go:build linux && cgo

package ibv

import "testing"

// BenchmarkCall measures the cgo call overhead that batching WRs and WCs amortizes.
func BenchmarkCall(b *testing.B) {
	if err := Load(); err != nil {
		b.Skip(err)
	}
	for b.Loop() {
		StatusText(0)
	}
}
