package mempool

import (
	"github.com/ringo-ccl/ringo/internal/sys/hostmem"
	"github.com/ringo-ccl/ringo/mem"
)

// AllocHuge is like [mem.Alloc], but requests transparent huge pages. The kernel may ignore the request.
func AllocHuge(n int) (*mem.Block, error) {
	block, err := mem.Alloc(n)
	if err != nil {
		return nil, err
	}
	hostmem.AdviseHuge(block.Memory().Bytes())
	return block, nil
}
