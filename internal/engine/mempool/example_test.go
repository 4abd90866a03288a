package mempool_test

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/mempool"
)

func ExamplePool() {
	pool := mempool.NewPool(mempool.PoolConfig{Limit: 8 << 20})
	buffer, err := pool.Get(100_000)
	if err != nil {
		fmt.Println(err)
		return
	}
	copy(buffer.Bytes(), "staged")
	fmt.Println(buffer.Memory().Len(), "bytes, taking", pool.Stats().InUse)
	fmt.Println(pool.Close())
	buffer.Release()
	fmt.Println(pool.Close())
	// Output:
	// 100000 bytes, taking 131072
	// mem: close pool: 1 buffers (128 KiB) are still in use; release them first
	// <nil>
}
