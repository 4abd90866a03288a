package rendezvous

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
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
		err := &MissingError{WorldSize: 3, Missing: test.missing, Err: contextError(ctx)}
		if err.Error() != test.want || !errors.Is(err, context.Canceled) || !errors.Is(err, cause) {
			t.Errorf("got %q, want %q", err, test.want)
		}
	}
}

func TestStoreFromEnv(t *testing.T) {
	for _, test := range []struct {
		env  string
		rank int
		want Launch
	}{
		{"", 0, Launch{}},
		{torchrun, 0, Launch{}},
		{"RINGO_STORE=tcp://h:1 RINGO_TOKEN=t", 0, Launch{Store: "tcp://h:1", Serve: true, Token: []byte("t")}},
		{"RINGO_STORE=tcp://h:1 RINGO_SERVE=false", 0, Launch{Store: "tcp://h:1"}},
		{"RINGO_STORE=tcp://h:1 RINGO_SERVE=1", 1, Launch{Store: "tcp://h:1", Serve: true}},
		{"RINGO_STORE=file:///d RINGO_SERVE=1", 1, Launch{Store: "file:///d"}},
	} {
		got, err := StoreFromEnv(environ(test.env).get, test.rank, 2)
		test.want.Rank, test.want.WorldSize = test.rank, 2
		if err != nil || got.Store != test.want.Store || got.Serve != test.want.Serve ||
			string(got.Token) != string(test.want.Token) || got.Rank != test.rank || got.WorldSize != 2 {
			t.Errorf("%q: got %+v, %v", test.env, got, err)
		}
	}
	for _, text := range []string{"RINGO_STORE=x", "RINGO_STORE=tcp://h:1 RINGO_SERVE=maybe", "RINGO_TOKEN=a RINGO_TOKEN_FILE=b"} {
		if got, err := StoreFromEnv(environ(text).get, 0, 2); err == nil {
			t.Errorf("%q: got %+v", text, got)
		}
	}
	if got, err := StoreFromEnv(environ("").get, 2, 2); err == nil {
		t.Errorf("rank 2 of 2: got %+v", got)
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

func rangeOf(from, to int) (all []int) {
	for i := from; i < to; i++ {
		all = append(all, i)
	}
	return all
}
