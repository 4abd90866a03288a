package intranode

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	loanSize   = 1000
	loanFactor = 0.5
)

// lend lends the source of a new job to the given ranks, with its result for the reply.
func (n *testNode) lend(c Call, ranks ...int) *job.Job {
	j := &job.Job{Source: n.share(pattern(0, loanSize)), Result: n.share(make([]byte, loanSize))}
	j.ResultLen = loanSize

	loan := &lane.Loan{Address: n.Address(&j.Source, 0), Factor: loanFactor, Reply: n.Address(&j.Result, 0)}
	for _, rank := range ranks {
		n.Lane(rank, 0).Lend(Envelope{Call: c, Length: loanSize}, j, loan, nil)
	}
	return j
}

// borrowFrom receives the loan that rank has made.
func (n *testNode) borrowFrom(c Call, rank int) (*Fragment, error) {
	f := new(Fragment)
	arrived, err := n.Lane(rank, 0).Receive(Envelope{Call: c, Length: loanSize}, loanSize, false, f)
	require.True(n.t, arrived)
	n.Lane(rank, 0).Consume()
	n.Notify()
	return f, err
}

func (n *testNode) mustBorrowFrom(c Call, rank int) *Fragment {
	f, err := n.borrowFrom(c, rank)
	require.NoError(n.t, err)
	return f
}

func (n *testNode) startRevoke() task {
	return start(func() error {
		n.Revoke()
		return nil
	})
}

func TestLoanIsLendersMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lender, borrower := newPair(t)
		c := enterAll(lender, borrower)
		j := lender.lend(c, 1)

		f := borrower.mustBorrowFrom(c, 0)
		assert.True(t, f.Lent)
		assert.Equal(t, loanFactor, f.Factor)
		require.Len(t, f.Data, loanSize)
		require.Len(t, f.Reply, loanSize)
		assert.Same(t, &j.Source.Host[0], &f.Data[0])
		assert.Same(t, &j.Result.Host[0], &f.Reply[0])

		address := mem.Bytes(f.Data).Address()
		assert.Equal(t, 0, borrower.OwnerOf(address+loanSize-1))
		assert.Equal(t, -1, borrower.OwnerOf(address-1))
		borrower.Lane(0, 0).ReturnLoan(f)
		assert.Equal(t, -1, borrower.OwnerOf(address))
	})
}

func TestAwaitLoansNeedsAllBorrowers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newHost(t, 1, 4, 6)
		lender := nodes[2]
		for range 2 { // earlier returns must not count
			c := enterAll(nodes...)
			lender.lend(c, 1, 4)
			awaiting := start(func() error { return lender.AwaitLoans(t.Context()) })

			for _, borrower := range nodes[:2] {
				f := borrower.mustBorrowFrom(c, lender.Rank)
				require.True(t, awaiting.isBlocked())
				borrower.Lane(lender.Rank, 0).ReturnLoan(f)
				borrower.Notify()
			}
			require.NoError(t, awaiting.result(t))
		}
	})
}

func TestRevokedLoanCannotBeBorrowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lender, borrower := newPair(t)
		c := enterAll(lender, borrower)
		lender.lend(c, 1)
		require.NoError(t, lender.startRevoke().result(t))

		f, err := borrower.borrowFrom(c, 0)
		assert.ErrorIs(t, err, transport.ErrPeerClosed)
		assert.Nil(t, f.Reply)
	})
}

func TestRevokeWaitsForBorrower(t *testing.T) {
	releases := map[string]func(*testNode, *Fragment){
		"returns the loan": func(n *testNode, f *Fragment) { n.Lane(0, 0).ReturnLoan(f) },
		"fails too":        func(n *testNode, _ *Fragment) { n.Revoke() },
	}
	for name, release := range releases {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				lender, borrower := newPair(t)
				c := enterAll(lender, borrower)
				lender.lend(c, 1, 1)
				first := borrower.mustBorrowFrom(c, 0)
				second := borrower.mustBorrowFrom(c, 0)
				borrower.Lane(0, 0).ReturnLoan(first)
				require.NoError(t, borrower.Lane(0, 0).CheckLender())

				revoking := lender.startRevoke()
				advanceClock(extension.SpinDuration)
				assert.True(t, revoking.isBlocked())
				assert.ErrorIs(t, borrower.Lane(0, 0).CheckLender(), transport.ErrPeerClosed)

				release(borrower, second)
				advanceClock(extension.SpinDuration)
				assert.NoError(t, revoking.result(t))
			})
		})
	}
}

// detachingMemory records the calls of Revoke.
type detachingMemory struct {
	extension.SharedMemory
	detached []extent
}

func (m *detachingMemory) Revoke(r transport.MemoryRegion, off, n int) error {
	m.detached = append(m.detached, extent{r, off, n})
	return nil
}

func TestRevokeDetachesReplyFromStoppedBorrower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lender, borrower := newPair(t)
		memory := &detachingMemory{SharedMemory: lender.SharedMemory}
		lender.SharedMemory = memory
		c := enterAll(lender, borrower)
		j := lender.lend(c, 1)
		borrower.mustBorrowFrom(c, 0)

		lender.Revoke()
		lender.Revoke() // as when the group is closed
		assert.Equal(t, []extent{{j.Result.Shared, j.Result.Off, loanSize}}, memory.detached)
	})
}

// The borrower is in the same process, so the lender cannot replace its pages.
func TestRevokeOutlastsBorrowerThatMayWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lender, borrower := newPair(t)
		c := enterAll(lender, borrower)
		lender.lend(c, 1)
		f := borrower.mustBorrowFrom(c, 0)

		revoking := lender.startRevoke()
		advanceClock(2 * lender.peerTimeout())
		assert.True(t, revoking.isBlocked())

		borrower.Lane(0, 0).ReturnLoan(f)
		advanceClock(time.Second)
		assert.NoError(t, revoking.result(t))
	})
}

func TestRevokeGivesUpOnBorrowerThatOnlyReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lender, borrower := newPair(t)
		c := enterAll(lender, borrower)
		j := &job.Job{Source: lender.share(pattern(0, loanSize))}
		lender.Lane(1, 0).Lend(Envelope{Call: c, Length: loanSize}, j, &lane.Loan{Address: lender.Address(&j.Source, 0)}, nil)
		borrower.mustBorrowFrom(c, 0)

		revoking := lender.startRevoke()
		advanceClock(2 * lender.peerTimeout())
		assert.NoError(t, revoking.result(t))
	})
}
