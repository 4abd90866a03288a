package ddp

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// onLog returns an option that calls f once, when the first rank logs the given text.
func onLog(text string, f func()) allreducetest.Option {
	once := sync.OnceFunc(f)
	return logTo(writerFunc(func(line []byte) {
		if strings.Contains(string(line), text) {
			once()
		}
	}))
}

type writerFunc func([]byte)

func (f writerFunc) Write(b []byte) (int, error) {
	f(b)
	return len(b), nil
}

// A stuckState blocks its first reader until the channel is closed.
type stuckState struct {
	State
	released chan struct{}
}

func (s stuckState) Tensors() ([]Tensor, error) {
	<-s.released
	return s.State.Tensors()
}

// A joining rank is stuck until the others have taken a step without it. It then joins again.
func TestSlowJoiningRank(t *testing.T) {
	const joinTimeout = 20 * time.Second
	for name, test := range map[string]struct {
		delay     time.Duration // of the other ranks
		firstNext func(ctx context.Context, m *model, released chan struct{}) error
	}{
		"before Next": {delay: readyTimeout, firstNext: func(ctx context.Context, m *model, released chan struct{}) error {
			<-released
			return m.job.Next(ctx, m.state)
		}},
		"in the transfer": {delay: joinTimeout, firstNext: func(ctx context.Context, m *model, released chan struct{}) error {
			return m.job.Next(ctx, stuckState{m.state, released})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newVirtualCluster(t, Config{Group: allreduce.Config{JoinTimeout: joinTimeout}, CheckEvery: 1})
				due := time.Now().Add(test.delay)
				released := make(chan struct{})
				release := sync.OnceFunc(func() {
					assert.WithinRange(t, time.Now(), due, due.Add(2*time.Second))
					close(released)
				})

				joiner := func(ctx context.Context, j *Job) {
					m := newModel(t, j)
					require.NoError(t, test.firstNext(ctx, m, released))
					assert.Equal(t, 1, j.JoinedAt())

					_, err := m.reducer.Run(ctx, func() error { return nil })
					require.NoError(t, err)
					m.update()
					j.Stop()
					assert.ErrorIs(t, m.step(ctx, 1), ErrStopped)
					assert.EqualValues(t, j.Step(), m.weights[0])
				}

				c.run(2, func(ctx context.Context, j *Job) {
					if j.Rank() == 0 {
						c.start(2, 3, joiner)
					}

					m := newModel(t, j)
					var err error
					for first := j.whole; err == nil; err = m.step(ctx, 1) {
						if j.whole != first {
							release()
						}
						compute()
					}
					assert.ErrorIs(t, err, ErrStopped)
					assert.Equal(t, 3, j.Size())
				})
			})
		})
	}
}

// A joining rank enters the group in the middle of a call, as it does through Shrink.
func TestJoiningRankWaitsForNext(t *testing.T) {
	for name, finishes := range map[string]bool{"continues": false, "finishes": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newVirtualCluster(t, Config{})
				joiner := func(ctx context.Context, group allreduce.Config) error {
					j, err := Join(ctx, Config{Group: group, NoSignals: true})
					if finishes {
						assert.ErrorIs(t, err, ErrFinished)
						return nil
					}
					require.NoError(t, err)

					m := newModel(t, j)
					assert.ErrorIs(t, j.Save(ctx, m.state, func() error { return nil }), allreduce.ErrInvalid)
					require.NoError(t, m.train(ctx, 3))
					assert.EqualValues(t, 3, m.weights[0])
					return j.Close()
				}

				c.Run(2, func(ctx context.Context, group allreduce.Config) error {
					j, err := Join(ctx, Config{Group: group, NoSignals: true})
					require.NoError(t, err)
					m := newModel(t, j)
					require.NoError(t, m.train(ctx, 1))
					if j.Rank() == 0 {
						c.Start(2, 3, joiner)
					}
					for j.whole.Size() == 2 {
						compute()
						_, err := j.admit(ctx)
						require.NoError(t, err)
					}

					mean, err := j.Mean(ctx, float64(j.Rank()), 1)
					require.NoError(t, err)
					assert.Equal(t, 0.5, mean)
					assert.Equal(t, 2, j.Size())

					if !finishes {
						require.NoError(t, m.train(ctx, 3))
						assert.Equal(t, 3, j.Size())
					}
					return j.Close()
				})
			})
		})
	}
}

func TestWholeRankSkipsJoiningRanks(t *testing.T) {
	for _, test := range []struct{ joining, withState []int }{
		{joining: nil, withState: []int{0, 1}},
		{joining: []int{0}, withState: []int{1, 2}},
		{joining: []int{2}, withState: []int{0, 1}},
		{joining: []int{1, 2, 4}, withState: []int{0, 3, 5}},
	} {
		j := &Job{joiners: &joiners{ranks: test.joining}}
		for i, want := range test.withState {
			assert.Equal(t, want, j.wholeRank(i), "subgroup rank %d while %v are joining", i, test.joining)
		}
	}
}

// A cutDriver cannot connect the launch ranks 1 and 3 in groups of 4 ranks.
type cutDriver struct {
	transport.Driver
	launchRank int
}

// A cutAddress begins with the launch rank of its listener.
const cutAddress = "%d %s"

func (d cutDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	return cutTransport{Transport: tr, launchRank: d.launchRank, size: id.WorldSize}, err
}

type cutTransport struct {
	transport.Transport
	launchRank, size int
}

func (t cutTransport) Listen(ctx context.Context) (transport.Listener, error) {
	l, err := t.Transport.Listen(ctx)
	return cutListener{Listener: l, launchRank: t.launchRank}, err
}

func (t cutTransport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	var other int
	if _, err := fmt.Sscanf(addr, cutAddress, &other, &addr); err != nil {
		return nil, err
	}
	if t.size == 4 && min(t.launchRank, other) == 1 && max(t.launchRank, other) == 3 {
		return nil, &transport.OpError{Op: "dial", Peer: peer.Rank, Err: errors.New("no route")}
	}
	return t.Transport.Dial(ctx, addr, peer)
}

type cutListener struct {
	transport.Listener
	launchRank int
}

func (l cutListener) Addr() string { return fmt.Sprintf(cutAddress, l.launchRank, l.Listener.Addr()) }

// While a joining rank waits, one of five ranks fails, and the subgroup of the others has a broken link.
func TestBrokenLinkInSubgroup(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		c := newVirtualCluster(t, Config{}, allreducetest.Configure(func(c *allreduce.Config) {
			c.Drivers = []transport.Driver{cutDriver{Driver: c.Drivers[0], launchRank: c.Rank}}
			c.ReductionOrder = allreduce.RankOrder // as on the ranks of c.run
		}))
		joiner := func(ctx context.Context, group allreduce.Config) error {
			_, err := Join(ctx, Config{Group: group, NoSignals: true})
			assert.ErrorIs(t, err, ErrFinished)
			return nil
		}

		var survivors atomic.Int32
		c.run(5, func(ctx context.Context, j *Job) {
			require.NoError(t, j.Next(ctx, Tensors{}))
			if j.Rank() == 0 {
				c.Start(5, 6, joiner)
			}
			for !j.inSubgroup() {
				compute()
				_, err := j.admit(ctx)

				// The others may be ahead. Rank 4 may then have crashed, and the link may have failed.
				err = j.recover(ctx, err)
				if errors.Is(err, allreduce.ErrEvicted) {
					return
				}
				require.NoError(t, err)
			}

			if j.Rank() == 4 {
				_ = crash(j)
				return
			}
			err := j.Do(ctx, func(g *allreduce.Group) error {
				return allreduce.AllToAll(ctx, g, make([]byte, g.Size()), make([]byte, g.Size()))
			})
			if err == nil {
				survivors.Add(1)
			}
		})
		assert.EqualValues(t, 3, survivors.Load())
	})
}

// Rank 0 of 3 goes after step 2, which takes the job below MinSize. Each case acts during the wait.
func TestWaitForReplacements(t *testing.T) {
	const steps = 4
	tests := map[string]struct {
		crashes  bool
		act      func(*Job) // on rank 2, which is not the one that writes
		replaced bool
		want     []error
	}{
		"replacement":           {crashes: true, replaced: true, want: []error{nil}},
		"stop":                  {crashes: true, act: (*Job).Stop, want: []error{ErrStopped}},
		"second leave":          {act: (*Job).Leave, want: []error{ErrStopped}},
		"timeout after a leave": {want: []error{ErrStopped, allreduce.ErrTooFewRanks}},
		"timeout after a crash": {crashes: true, want: []error{allreduce.ErrTooFewRanks}},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				waiting := make(chan struct{})
				c := newVirtualCluster(t, Config{Group: allreduce.Config{MinSize: 3, JoinTimeout: 5 * time.Second}},
					onLog("waiting for replacements", func() { close(waiting) }))

				var writes writeCounter
				saves := test.want[0] != allreduce.ErrTooFewRanks
				finish := func(ctx context.Context, m *model, launchRank int) {
					err := m.train(ctx, steps)
					for _, want := range test.want {
						assert.ErrorIs(t, err, want)
					}
					assert.Equal(t, test.replaced, m.job.Step() > 2, "no step may start below MinSize")
					assert.Equal(t, saves, m.job.Save(ctx, m.state, writes.by(launchRank)) == nil)
				}

				c.run(3, func(ctx context.Context, j *Job) {
					m := newModel(t, j)
					rank := j.Rank()
					require.NoError(t, m.train(ctx, 2))

					if rank == 2 && test.act != nil {
						go func() {
							<-waiting
							test.act(j)
						}()
					}
					if rank > 0 {
						finish(ctx, m, rank)
						return
					}

					if test.crashes {
						_ = crash(j)
					} else {
						j.Leave()
						assert.ErrorIs(t, m.train(ctx, math.MaxInt), ErrLeft)
					}
					if test.replaced {
						<-waiting
						c.start(0, 3, func(ctx context.Context, j *Job) { finish(ctx, newModel(t, j), 0) })
					}
				})

				if saves {
					assert.Equal(t, [3]int32{0, 1, 0}, writes.counts())
				}
			})
		})
	}
}
