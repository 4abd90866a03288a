package mem

import (
	"errors"
	"fmt"
	"math"
	"os"
	"runtime"

	"github.com/ringo-ccl/ringo/internal/report/bytesize"
	"github.com/ringo-ccl/ringo/internal/sys/hostmem"
)

// Block owns page-aligned memory outside the Go heap. Accessing the memory after Close crashes the program.
// Builds with -race, and some systems, use the Go heap instead; see the package documentation. A Block is not
// safe for concurrent use.
type Block struct {
	pages  []byte // whole pages; nil once closed
	n      int
	pinned bool
}

// Alloc returns a Block of n zeroed bytes, or an error if not enough memory is available. The
// caller must close the Block.
func Alloc(n int) (*Block, error) {
	page := os.Getpagesize()
	if n < 0 || n > math.MaxInt-page {
		return nil, fmt.Errorf("mem: allocate %d bytes: size out of range", n)
	}

	mapped := max(page, (n+page-1)/page*page) // whole pages, and at least one
	if err := hostmem.CheckAvailable(mapped); err != nil {
		return nil, fmt.Errorf("mem: allocate %v: %w", bytesize.Format(n), err)
	}

	pages, err := mapPages(mapped)
	if err != nil {
		return nil, fmt.Errorf("mem: mmap of %v: %w; allocate less, or %s", bytesize.Format(n), err, mappingLimitFix())
	}
	return &Block{pages: pages, n: n}, nil
}

// mappingLimitFix tells the user how to make room for a mapping that the system has refused.
func mappingLimitFix() string {
	if runtime.GOOS == "windows" {
		return "enlarge the paging file"
	}
	return "raise the limits on address space (ulimit -v, vm.overcommit_memory)"
}

// Memory returns the block's memory, or an empty Memory after Close.
func (b *Block) Memory() Memory {
	if b.pages == nil {
		return Memory{}
	}
	m := Memory{b: b.pages[:b.n:b.n]}
	if b.pinned {
		m.loc = pinned
	}
	return m
}

// Pin locks the block's pages in RAM (mlock) until Close. Afterward, Memory returns memory of kind
// [Pinned]. The error gives the current limit and how to raise it.
func (b *Block) Pin() error {
	if b.pages == nil {
		return errors.New("mem: pin block: already closed")
	}
	if err := pinPages(b.pages); err != nil {
		return err
	}
	b.pinned = true
	return nil
}

// Close unmaps the block. It returns an error if the block is already closed.
func (b *Block) Close() error {
	if b.pages == nil {
		return errors.New("mem: close block: already closed")
	}
	if err := unmapPages(b.pages); err != nil {
		return fmt.Errorf("mem: unmap block of %v: %w", bytesize.Format(b.n), err)
	}
	b.pages = nil
	return nil
}
