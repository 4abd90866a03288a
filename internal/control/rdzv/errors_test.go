package rdzv

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
)

func TestMissingErrorIncludesCause(t *testing.T) {
	cause := errors.New("interrupted")
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(cause)

	for _, test := range []struct {
		missing []int
		want    string
	}{
		{[]int{1}, "2 of 3 joined; missing 1: interrupted"},
		{nil, "all 3 joined, but interrupted"},
	} {
		err := &MissingError{WorldSize: 3, Missing: test.missing, Err: ctxerr.Of(ctx)}
		assert.EqualError(t, err, test.want)
		assert.ErrorIs(t, err, context.Canceled)
		assert.ErrorIs(t, err, cause)
	}
}

func TestFormatMissing(t *testing.T) {
	odd := make([]int, 100)
	for i := range odd {
		odd[i] = 2*i + 1
	}

	for _, test := range []struct {
		ranks   int
		missing []int
		want    string
	}{
		{8, nil, "8 of 8 joined"},
		{8, []int{3, 7}, "6 of 8 joined; missing 3, 7"},
		{8, []int{3, 4, 5, 7}, "4 of 8 joined; missing 3-5, 7"},
		{8, []int{3, 4}, "6 of 8 joined; missing 3, 4"},
		{1000, rangeOf(1, 1000), "1 of 1000 joined; missing 1-999"},
		{200, odd, "100 of 200 joined; missing 1, 3, 5, 7, 9, 11, 13, 15, 17, 19, 21, 23, 25, 27, 29, 31 and 84 more"},
	} {
		assert.Equal(t, test.want, FormatMissing(test.ranks, test.missing))
	}
}

// rangeOf returns the integers in [from, to).
func rangeOf(from, to int) []int {
	var all []int
	for i := from; i < to; i++ {
		all = append(all, i)
	}
	return all
}
