package allreduce_test

import (
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

type document struct {
	Title    string
	Words    map[string]int
	Children []*document
	Extra    any
	Count    *int
}

// A fragileValue fails in the way that it names.
type fragileValue string

var errFragile = errors.New("too fragile")

func (v fragileValue) GobEncode() ([]byte, error) {
	switch v {
	case "encode":
		return nil, errFragile
	case "panic in encode":
		panic("shattered")
	case "verbose":
		return nil, errors.New(strings.Repeat("long ", 1<<20))
	}
	return []byte(v), nil
}

func (v *fragileValue) GobDecode(data []byte) error {
	*v = fragileValue(data)
	switch *v {
	case "decode":
		return errFragile
	case "panic in decode":
		panic("shattered")
	}
	return nil
}

// valueCalls returns each call that takes a Go value, as a function of this rank's value. In all of them, the value
// of rank from reaches another rank, and every rank takes part.
func valueCalls[T any](from int) map[string]func(context.Context, *allreduce.Group, T) error {
	return map[string]func(context.Context, *allreduce.Group, T) error{
		"broadcastvalue": func(ctx context.Context, g *allreduce.Group, value T) error {
			_, err := allreduce.BroadcastValue(ctx, g, value, from)
			return err
		},
		"gathervalue": func(ctx context.Context, g *allreduce.Group, value T) error {
			_, err := allreduce.GatherValue(ctx, g, value, (from+1)%g.Size())
			return err
		},
		"allgathervalue": func(ctx context.Context, g *allreduce.Group, value T) error {
			_, err := allreduce.AllGatherValue(ctx, g, value)
			return err
		},
		"exchange": func(ctx context.Context, g *allreduce.Group, value T) error {
			parts := make([][]T, g.Size())
			parts[(g.Rank()+1)%g.Size()] = []T{value}
			_, err := allreduce.Exchange(ctx, g, parts)
			return err
		},
	}
}

// checkCopy checks that each call delivers value, on the sender too.
func checkCopy[T any](ctx context.Context, t *testing.T, g *allreduce.Group, value T) {
	got, err := allreduce.BroadcastValue(ctx, g, value, g.Size()-1)
	assert.NoError(t, err)
	assert.Equal(t, value, got)

	all, err := allreduce.AllGatherValue(ctx, g, value)
	assert.NoError(t, err)
	assert.Equal(t, slices.Repeat([]T{value}, g.Size()), all)

	// The send of a large value waits for its receive.
	next, previous := ringNeighbors(g)
	sent := make(chan error, 1)
	go func() { sent <- allreduce.SendValue(ctx, g, value, next, 7) }()
	got, status, err := allreduce.RecvValue[T](ctx, g, allreduce.AnySource, allreduce.AnyTag)
	assert.NoError(t, <-sent)
	assert.NoError(t, err)
	assert.Equal(t, value, got)
	assert.Equal(t, previous, status.Source)
	assert.Equal(t, 7, status.Tag)
}

func TestValuesOfManyTypes(t *testing.T) {
	shared := &document{Title: "shared"}
	tree := document{Words: map[string]int{"a": 0}, Children: []*document{shared, shared}, Extra: []any{1, "b"}, Count: new(1)}
	date := time.Date(2020, 1, 2, 3, 4, 5, 6, time.UTC)

	for _, ranks := range []int{1, 3} {
		requireNoErrors(t, runGroup(t, ranks, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
			checkCopy(ctx, t, g, 0)
			checkCopy(ctx, t, g, "text")
			checkCopy(ctx, t, g, struct{}{})
			checkCopy(ctx, t, g, []int{})
			checkCopy(ctx, t, g, date)
			checkCopy(ctx, t, g, big.NewInt(-5))
			checkCopy[any](ctx, t, g, 1.5)
			checkCopy[any](ctx, t, g, nil)
			checkCopy(ctx, t, g, document{})
			checkCopy(ctx, t, g, tree)
			return nil
		}))
	}
}

// The other ranks' arguments must neither be encoded, nor show through where root's fields are zero.
func TestBroadcastValueIgnoresOtherValues(t *testing.T) {
	values := []*document{{Title: "root"}, nil, {Words: map[string]int{"stale": 1}}}
	requireNoErrors(t, runGroup(t, len(values), allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		got, err := allreduce.BroadcastValue(ctx, g, values[g.Rank()], 0)
		assert.Equal(t, &document{Title: "root"}, got)
		assert.NotSame(t, values[0], got)
		return err
	}))
}

// checkBadValue checks that all ranks get the same error if one passes bad and the others good, and that they can go on.
func checkBadValue[T any](t *testing.T, good, bad T, want string) {
	rnd := testenv.Rand(t)
	ranks := 2 + rnd.IntN(3)
	culprit := rnd.IntN(ranks)

	requireNoErrors(t, runGroup(t, ranks, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		value := good
		if g.Rank() == culprit {
			value = bad
		}

		for name, call := range sorted(valueCalls[T](culprit)) {
			err := call(ctx, g, value)
			assert.ErrorIs(t, err, allreduce.ErrInvalid)
			assert.ErrorContains(t, err, name+": rank ")
			assert.ErrorContains(t, err, want)
			if !strings.Contains(want, "decode") {
				assert.ErrorContains(t, err, fmt.Sprintf("%s: rank %d: ", name, culprit))
			}
			assert.NoError(t, call(ctx, g, good))
		}

		checkBadMessage(ctx, t, g, bad, culprit, want)
		checkCopy(ctx, t, g, good)
		return nil
	}))
}

// checkBadMessage has the culprit send bad to the next rank.
func checkBadMessage[T any](ctx context.Context, t *testing.T, g *allreduce.Group, bad T, culprit int, want string) {
	next, previous := ringNeighbors(g)
	switch culprit {
	case g.Rank():
		err := allreduce.SendValue(ctx, g, bad, next, 0)
		if strings.Contains(want, "decode") {
			assert.NoError(t, err)
		} else {
			assert.ErrorIs(t, err, allreduce.ErrInvalid)
		}
	case previous:
		_, status, err := allreduce.RecvValue[T](ctx, g, allreduce.AnySource, 0)
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		assert.ErrorContains(t, err, want)
		assert.Equal(t, culprit, status.Source)
	}
}

func TestBadValueOnOneRank(t *testing.T) {
	type unregistered struct{ X int }

	ring := &document{}
	ring.Children = []*document{{Children: []*document{ring}}}
	selfMap := map[string]any{}
	selfMap["self"] = selfMap
	selfSlice := []any{nil}
	selfSlice[0] = selfSlice

	for name, test := range map[string]func(*testing.T){
		"nil pointer":     func(t *testing.T) { checkBadValue(t, &document{}, nil, "nil") },
		"nil element":     func(t *testing.T) { checkBadValue(t, document{}, document{Children: []*document{nil}}, "nil") },
		"nil in any":      func(t *testing.T) { checkBadValue[any](t, 1, (*document)(nil), "nil pointer") },
		"unregistered":    func(t *testing.T) { checkBadValue[any](t, 1, unregistered{}, "not registered") },
		"function":        func(t *testing.T) { checkBadValue[any](t, 1, func() {}, "cannot encode") },
		"pointer cycle":   func(t *testing.T) { checkBadValue(t, &document{}, ring, "cycle") },
		"map cycle":       func(t *testing.T) { checkBadValue[any](t, 1, selfMap, "cycle") },
		"slice cycle":     func(t *testing.T) { checkBadValue[any](t, 1, selfSlice, "cycle") },
		"encode":          func(t *testing.T) { checkBadValue[fragileValue](t, "good", "encode", "too fragile") },
		"verbose":         func(t *testing.T) { checkBadValue[fragileValue](t, "good", "verbose", "long long") },
		"panic in encode": func(t *testing.T) { checkBadValue[fragileValue](t, "good", "panic in encode", "panic: shattered") },

		// In GatherValue and Exchange, only one rank decodes the bad value.
		"decode":          func(t *testing.T) { checkBadValue[fragileValue](t, "good", "decode", "cannot decode") },
		"panic in decode": func(t *testing.T) { checkBadValue[fragileValue](t, "good", "panic in decode", "cannot decode") },
	} {
		t.Run(name, test)
	}
}

// An unluckyValue fails to decode while unluckyDecodings is positive, which each attempt decrements.
type unluckyValue struct{ fragileValue }

var unluckyDecodings atomic.Int32

func (v *unluckyValue) GobDecode([]byte) error {
	if unluckyDecodings.Add(-1) >= 0 {
		return errFragile
	}
	return nil
}

func TestOnlyOneRankCannotDecode(t *testing.T) {
	for name, call := range sorted(valueCalls[*unluckyValue](0)) {
		unluckyDecodings.Store(1)
		errs := runGroup(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
			err := call(ctx, g, &unluckyValue{"good"})
			assert.NoError(t, call(ctx, g, &unluckyValue{"good"}))
			return err
		})

		for _, err := range errs {
			require.ErrorIs(t, err, allreduce.ErrInvalid, name)
			assert.ErrorContains(t, err, "cannot decode")
			assert.EqualError(t, err, errs[0].Error())
		}
	}
}

func TestValueErrorWrapsOwnCause(t *testing.T) {
	g := joinSingle(t, inprocDriver())
	defer g.Close()

	_, err := allreduce.AllGatherValue(t.Context(), g, fragileValue("encode"))
	assert.ErrorIs(t, err, errFragile)
}

func TestEachRankReturnsItsOwnProblem(t *testing.T) {
	values := []fragileValue{"good", "panic in encode", "encode"}
	errs := runGroup(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		_, err := allreduce.AllGatherValue(ctx, g, values[g.Rank()])
		assert.NoError(t, g.Barrier(ctx))
		return err
	})

	assert.ErrorContains(t, errs[0], "rank 1: ")
	assert.ErrorContains(t, errs[1], "rank 1: ")
	assert.ErrorContains(t, errs[2], "rank 2: ")
	assert.ErrorIs(t, errs[2], errFragile)
}

func TestDeepValue(t *testing.T) {
	testenv.Long(t)
	g := joinSingle(t, inprocDriver())
	defer g.Close()

	type link struct{ Next *link }
	var list *link
	for range 100_000 {
		list = &link{list}
	}
	_, err := allreduce.BroadcastValue(t.Context(), g, list, 0)
	require.NoError(t, err)

	_, err = allreduce.BroadcastValue(t.Context(), g, &link{list}, 0)
	assert.ErrorContains(t, err, "nested more than 100000 levels deep")
}

// A boxedPair can be deep, and can share its parts, without any pointer.
type boxedPair struct{ Left, Right any }

func TestDeepInterfaces(t *testing.T) {
	gob.Register(boxedPair{})
	wrap := func(inner any, times int) any {
		for range times {
			inner = boxedPair{Left: inner}
		}
		return inner
	}
	const want = "nested more than 100000 levels deep"

	checkBadValue(t, wrap(1, 100), wrap(1, 10_000), want)

	// The walk first meets the shared part on a path that is short enough.
	shared := wrap(1, 6000)
	checkBadValue[any](t, 1, boxedPair{shared, wrap(shared, 6000)}, want)
}

func TestValueWithSharedParts(t *testing.T) {
	gob.Register(boxedPair{})
	type node struct {
		Left, Right *node
		Data        []byte
	}
	chain := func(length, bytes int) *node {
		n := &node{Data: make([]byte, bytes)}
		for range length {
			n = &node{Left: n, Right: n}
		}
		return n
	}
	var boxes any
	for range 50 {
		boxes = boxedPair{boxes, boxes}
	}
	cube := slices.Repeat([][][]byte{slices.Repeat([][]byte{make([]byte, 1<<12)}, 1<<12)}, 1<<12)

	const want = "MaxValueSize"
	checkBadValue(t, chain(5, 1), chain(50, 1), want)
	checkBadValue(t, chain(5, 1), chain(20, 1<<20), want)
	checkBadValue[any](t, 1, boxes, want)
	checkBadValue(t, [][][]byte{{{1}}}, cube, want)
}

func TestValueWithBadRoot(t *testing.T) {
	requireNoErrors(t, runGroup(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		roots := []int{0, -1, 0}
		_, err := allreduce.BroadcastValue(ctx, g, "x", roots[g.Rank()])
		assert.EqualError(t, err, "invalid argument: broadcastvalue: rank 1: root is -1, want 0 to 2")

		roots = []int{0, 0, 3}
		_, err = allreduce.GatherValue(ctx, g, "x", roots[g.Rank()])
		assert.EqualError(t, err, "invalid argument: gathervalue: rank 2: root is 3, want 0 to 2")
		assert.NoError(t, g.Err())

		_, err = allreduce.BroadcastValue(ctx, g, "x", g.Rank()/2)
		assert.ErrorIs(t, err, allreduce.ErrMismatch)
		assert.ErrorContains(t, err, "rank 0 called broadcastvalue with root 0, rank 2 with root 1")
		return nil
	}))
}

// checkTypeMismatch checks that all ranks get ErrMismatch if one uses type B and the others type A.
func checkTypeMismatch[A, B any](t *testing.T) {
	var a A
	var b B
	rnd := testenv.Rand(t)
	for name := range sorted(valueCalls[A](0)) {
		root := rnd.IntN(3)
		odd := rnd.IntN(3)
		errs := runGroup(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == odd {
				return valueCalls[B](root)[name](ctx, g, b)
			}
			return valueCalls[A](root)[name](ctx, g, a)
		})

		for _, err := range errs {
			assert.ErrorIs(t, err, allreduce.ErrMismatch, name)
			assert.ErrorContains(t, err, fmt.Sprintf("with %T (hash", a))
			assert.ErrorContains(t, err, fmt.Sprintf("with %T (hash", b))
		}
	}
}

func TestValuesOfDifferentTypes(t *testing.T) {
	type point struct{ X, Y int32 }
	type size struct{ W, H int32 }

	t.Run("equal size", checkTypeMismatch[int32, float32])
	t.Run("equal layout", checkTypeMismatch[point, size])
	t.Run("with and without gob", checkTypeMismatch[byte, string])
	t.Run("compatible in gob", checkTypeMismatch[[]int32, []int64])

	type outer = point
	t.Run("equal name", func(t *testing.T) {
		type point struct{ X, Z int32 }
		checkTypeMismatch[outer, point](t)
	})
}

func TestRecvValueMismatch(t *testing.T) {
	for want, send := range map[string]rankFunc{
		"sent int (hash": func(ctx context.Context, g *allreduce.Group) error { return allreduce.SendValue(ctx, g, 1, 1, 0) },
		"sent a message without SendValue": func(ctx context.Context, g *allreduce.Group) error {
			return allreduce.Send(ctx, g, []byte("plain"), 1)
		},
	} {
		errs := runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 1 {
				_, _, err := allreduce.RecvValue[string](ctx, g, 0, 0)
				return err
			}
			return errors.Join(send(ctx, g), g.Barrier(ctx))
		})

		for _, err := range errs {
			assert.ErrorIs(t, err, allreduce.ErrMismatch)
			assert.ErrorContains(t, err, want)
		}
	}
}

// Each call runs three collectives, and the peer dies before each of them in turn.
func TestValuesWithDeadPeer(t *testing.T) {
	rnd := testenv.Rand(t)
	for name, call := range sorted(valueCalls[string](0)) {
		for operation := 1; operation <= 3; operation++ {
			victim := rnd.IntN(3)
			t.Run(fmt.Sprint(name, "/", operation), func(t *testing.T) {
				allreducetest.Run(t, 3, func(ctx context.Context, g *allreduce.Group) error {
					err := call(ctx, g, "value")
					if g.Rank() != victim {
						assert.ErrorIs(t, err, allreduce.ErrPeerLost)
						assertBlames(t, err, victim)
					}
					return nil
				}, allreducetest.FailRank(victim, operation), allreducetest.Timeout(testenv.HangTimeout))
			})
		}
	}

	allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 0 {
			return allreduce.SendValue(ctx, g, "value", 1, 0)
		}
		_, _, err := allreduce.RecvValue[string](ctx, g, 0, 0)
		assert.ErrorIs(t, err, allreduce.ErrPeerLost)
		return nil
	}, allreducetest.FailRank(0, 1), allreducetest.Timeout(testenv.HangTimeout))
}

func TestValuesWithCanceledContext(t *testing.T) {
	rnd := testenv.Rand(t)
	for name, call := range sorted(valueCalls[string](0)) {
		quitter := rnd.IntN(3)
		errs := runGroup(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == quitter {
				ctx = alreadyCanceled(ctx)
			}
			return call(ctx, g, "value")
		})

		assert.ErrorIs(t, errs[quitter], context.Canceled, name)
		for _, err := range errs {
			assertBlames(t, err, quitter, name)
		}
	}

	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		_, _, err := allreduce.RecvValue[string](alreadyCanceled(ctx), g, 1-g.Rank(), 0)
		assert.ErrorIs(t, err, allreduce.ErrWithdrawn)
		checkCopy(ctx, t, g, "value")
		return nil
	}))
}
