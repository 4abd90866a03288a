package ipc

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWithdrawWaitsForDebugger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resumes := time.Now().Add(time.Minute)
		table := NewTable(Config{
			Ranks:   []int{0, 3},
			Bits:    [][]uint64{{0}, {1}}, // the peer never unmaps the first export
			Exited:  func(int) bool { return false },
			Held:    func(rank int) bool { return rank == 3 && time.Now().Before(resumes) },
			Timeout: time.Second,
		})

		require.ErrorContains(t, table.Withdraw(ID{}), "rank 3 of the group does not respond")
		require.WithinDuration(t, resumes.Add(table.Timeout), time.Now(), table.Timeout/10)
	})
}
