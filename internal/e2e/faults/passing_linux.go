package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/e2e/job"
	"github.com/ringo-ccl/ringo/internal/testhosts"
)

// lose loses some frames for some seconds.
func lose(t *trial) error {
	percent := 1 + t.random.IntN(5)
	t.result.What = fmt.Sprintf("%d %%", percent)
	if err := t.net.Drop(nil, nil, testhosts.Share(percent)); err != nil {
		return err
	}
	t.pause(time.Second, 5*time.Second)
	t.began = time.Now()
	return t.net.Heal()
}

// flap takes a host's cable out and puts it in again.
func flap(t *trial) error {
	h := t.host()
	t.result.What = h.Name
	for range 1 + t.random.IntN(3) {
		if err := t.net.Unplug(h); err != nil {
			return err
		}
		t.pause(100*time.Millisecond, 1500*time.Millisecond)
		if err := t.net.Plug(h); err != nil {
			return err
		}
		t.pause(100*time.Millisecond, time.Second)
	}
	t.began = time.Now()
	return nil
}

// noDescriptors forbids a rank to open anything more.
func noDescriptors(t *trial) error {
	v := t.pick(1)[0]
	t.result.What = fmt.Sprint("rank ", v)
	pid := t.Ranks[v].PID()
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	if err != nil {
		return err
	}
	most := uint64(0)
	for _, fd := range open {
		n, _ := strconv.ParseUint(fd.Name(), 10, 64) // names are numbers
		most = max(most, n+1)
	}
	return unix.Prlimit(pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: most, Max: most}, nil)
}

// wall keeps connections away from a host. The ranks meet all the same, or say which address does not answer.
func wall(t *trial) error {
	h := t.host()
	t.result.What = h.Name
	t.says = func(r *job.Rank) string {
		if r.Host == h {
			return "" // it sees the others not come
		}
		return h.Addresses[0]
	}
	t.JoinTimeout = joinTimeout
	ranks := append(t.on(h), -1)
	t.may = func(int) []int { return ranks }
	if err := t.net.Drop(nil, some(h), testhosts.Openings); err != nil {
		return err
	}
	t.began = time.Now()
	return t.Start()
}

// fewDescriptors starts a rank that can open hardly anything.
func fewDescriptors(t *trial) error {
	v := t.pick(1)[0]
	t.result.What = fmt.Sprint("rank ", v)
	t.JoinTimeout = joinTimeout
	t.may = func(int) []int { return []int{v, -1} }
	t.says = func(r *job.Rank) string {
		if r.Number == v {
			return "too many open files"
		}
		return ""
	}
	t.began = time.Now()
	for r := range t.Hosts {
		t.Wrapper = nil
		if r == v {
			t.Wrapper = []string{"prlimit", "--nofile=8:8"}
		}
		if err := t.Start(r); err != nil {
			return err
		}
	}
	return nil
}

// restart kills a rank while it waits in Join for another, and starts it again.
func restart(t *trial) error {
	order := t.pick(len(t.Hosts))
	v, last := order[0], order[len(order)-1]
	t.result.What = fmt.Sprint("rank ", v)
	if err := t.Start(order[:len(order)-1]...); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(t.ctx, patience)
	defer cancel()
	if _, err := t.Ranks[v].Until(ctx, job.Joining); err != nil {
		return err
	}
	t.pause(0, time.Second)
	t.Ranks[v].Signal(syscall.SIGKILL)
	if _, err := t.Ranks[v].End(ctx); err != nil {
		return err
	}
	t.began = time.Now()
	return t.Start(v, last)
}

// second starts another job on the same hosts and port while this one forms. It may have to give up.
func second(t *trial) error {
	other := job.New("second job", job.Plan{Factor: 100, JoinTimeout: joinTimeout}, t.Hosts...)
	t.ID, other.ID = "first", "second"
	order := t.pick(len(t.Hosts))
	if err := t.Start(order[0]); err != nil {
		return err
	}
	t.pause(0, time.Second)
	if err := other.Start(); err != nil {
		return err
	}
	t.pause(0, time.Second)
	if err := t.Start(order[1:]...); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(t.ctx, joinTimeout+patience)
	defer cancel()
	for _, r := range other.Ranks {
		if _, err := r.End(ctx); err != nil {
			t.result.Hangs++
			r.Signal(syscall.SIGKILL)
		}
		t.sums(r)
	}
	t.began = time.Now()
	return nil
}
