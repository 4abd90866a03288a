package allreduce_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// A oneWayTransfer moves x from rank 0 to rank 1.
type oneWayTransfer func(ctx context.Context, g *allreduce.Group, x []byte) error

// TestIdleSenderCopiesExactlyTheMessage covers the transfers in which the sender may write a part of the receiver's
// buffer, with both kinds of memory on each side. The receiver frees its buffer or closes its group as soon as its own call
// has returned, which must not fail a sender that is late.
func TestIdleSenderCopiesExactlyTheMessage(t *testing.T) {
	transfers := map[string]oneWayTransfer{
		"broadcast": func(ctx context.Context, g *allreduce.Group, x []byte) error {
			return allreduce.Broadcast(ctx, g, x, 0)
		},
		"send": func(ctx context.Context, g *allreduce.Group, x []byte) error {
			if g.Rank() == 0 {
				return allreduce.Send(ctx, g, x, 1)
			}
			return allreduce.Recv(ctx, g, x, 0)
		},
	}

	for name, transfer := range transfers {
		t.Run(name, func(t *testing.T) {
			seed := testenv.Rand(t).Uint64()
			requireNoErrors(t, runGroup(t, 2, using(shmDriver()), func(ctx context.Context, g *allreduce.Group) error {
				random := rand.New(rand.NewPCG(seed, 0)) // the same on both ranks
				for range 40 {
					if err := checkOneWayTransfer(ctx, g, transfer, random); err != nil {
						return err
					}
				}
				return nil
			}))
		})
	}
}

func checkOneWayTransfer(ctx context.Context, g *allreduce.Group, transfer oneWayTransfer, random *rand.Rand) (err error) {
	n := 32<<10 + random.IntN(32<<10<<random.IntN(8))
	margin := 1 + random.IntN(5000)
	usesAlloc := [2]bool{random.IntN(2) == 0, random.IntN(2) == 0}

	want := make([]byte, margin+n+margin)
	_, _ = rand.NewChaCha8([32]byte{byte(n)}).Read(want[margin:][:n]) // it never fails

	buffer := make([]byte, len(want))
	if usesAlloc[g.Rank()] {
		if buffer, err = allreduce.Alloc[byte](g, len(want)); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, allreduce.Free(g, buffer)) }()
	}
	if g.Rank() == 0 {
		copy(buffer, want)
	}

	if err := transfer(ctx, g, buffer[margin:][:n]); err != nil {
		return err
	}
	if !bytes.Equal(buffer, want) {
		return fmt.Errorf("rank %d has wrong bytes in or around a message of %d bytes (Alloc: %v)", g.Rank(), n, usesAlloc)
	}
	return nil
}
