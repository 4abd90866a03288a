// Package busbw defines bus bandwidth as doc/PERFORMANCE.md of nccl-tests does.
//
// It imports nothing, because bench/peers/baseline.sh builds it with earlier versions of the library.
package busbw

// A Collective describes the data movement of an operation.
type Collective interface {
	HasBlocks() bool
	Rooted() bool
	Prefix() bool
}

// Factor returns the bus bandwidth of c divided by its algorithm bandwidth.
func Factor(c Collective, ranks int) float64 {
	others := float64(ranks-1) / float64(ranks)
	switch {
	case c.HasBlocks():
		return others
	case c.Rooted() || c.Prefix():
		return 1
	}
	return 2 * others
}
