package allreducetest_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/test/seccomp"
)

func TestCloseWithoutKernelSupport(t *testing.T) {
	noIoctl := seccomp.Rule{Call: unix.SYS_IOCTL, Errno: unix.ENOSYS}
	noTCPOptions := seccomp.Rule{Call: unix.SYS_SETSOCKOPT, Args: map[int]uint32{1: unix.IPPROTO_TCP}, Errno: unix.EINVAL}

	for name, rules := range map[string][]seccomp.Rule{
		"no ioctl":   {noIoctl},
		"no options": {noIoctl, noTCPOptions, seccomp.NoTCPInfo},
	} {
		t.Run(name, func(t *testing.T) {
			seccomp.Run(t, rules, func(t *testing.T) {
				t.Run("sender first", TestSenderClosesFirst)
				t.Run("receiver first", TestReceiverClosesWithoutData)
			})
		})
	}
}

// TestSenderClosesFirst checks that Close neither waits for the receiver's calls nor loses their data.
func TestSenderClosesFirst(t *testing.T) {
	closed := make(chan struct{})
	allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
		want := []int32{1, 2, 3}
		if g.Rank() == 0 {
			defer close(closed)
		} else {
			<-closed
		}

		for range 3 {
			data := slices.Clone(want)
			if g.Rank() != 0 {
				clear(data)
			}
			assert.NoError(t, allreduce.Broadcast(ctx, g, data, 0))
			assert.Equal(t, want, data)
		}
		return g.Close()
	})
}

// TestReceiverClosesWithoutData checks that a sender learns that its data has reached nobody.
func TestReceiverClosesWithoutData(t *testing.T) {
	closed := make(chan struct{})
	allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 {
			defer close(closed)
			return g.Close()
		}

		<-closed
		assert.Error(t, errors.Join(allreduce.Broadcast(ctx, g, []int32{1}, 0), g.Close()))
		return nil
	})
}
