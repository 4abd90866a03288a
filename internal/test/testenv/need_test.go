package testenv_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// fakeTB records whether a test was skipped or failed.
type fakeTB struct {
	testing.TB
	outcome string
}

func (tb *fakeTB) Helper()                   {}
func (tb *fakeTB) Fatalf(f string, a ...any) { tb.outcome = "fail: " + fmt.Sprintf(f, a...) }
func (tb *fakeTB) Skipf(f string, a ...any)  { tb.outcome = "skip: " + fmt.Sprintf(f, a...) }

func TestNeed(t *testing.T) {
	missing := errors.New("no such device")
	for _, c := range []struct {
		require string
		probe   error
		want    string
	}{
		{"", nil, ""},
		{"rdma", nil, ""},
		{"", missing, "skip: needs rdma: no such device"},
		{"cuda,rdmax", missing, "skip: needs rdma: no such device"},
		{"all,-rdma", missing, "skip: needs rdma: no such device"},
		{"all,-cuda", missing, "fail: rdma is required by RINGO_TEST_REQUIRE: no such device"},
		{"rdma,all,-rdma", missing, "fail: rdma is required by RINGO_TEST_REQUIRE: no such device"},
		{"cuda, rdma", missing, "fail: rdma is required by RINGO_TEST_REQUIRE: no such device"},
	} {
		t.Setenv("RINGO_TEST_REQUIRE", c.require)
		tb := &fakeTB{TB: t}
		testenv.Need(tb, "rdma", func() error { return c.probe })
		assert.Equal(t, c.want, tb.outcome, "RINGO_TEST_REQUIRE=%q, probe %v", c.require, c.probe)
	}
}
