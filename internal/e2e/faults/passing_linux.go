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

// dropRandomPackets causes 1-5% packet loss for a few seconds.
func dropRandomPackets(t *trial) error {
	percent := 1 + t.random.IntN(5)
	t.result.Target = fmt.Sprintf("%d %%", percent)
	if err := t.net.Drop(nil, nil, testhosts.RandomPackets(percent)); err != nil {
		return err
	}
	t.sleepBetween(time.Second, 5*time.Second)
	t.began = time.Now()
	return t.net.Heal()
}

// flap takes a host's link down and up again, up to three times.
func flap(t *trial) error {
	h := t.randomHost()
	t.result.Target = h.Name
	for range 1 + t.random.IntN(3) {
		if err := t.net.Unplug(h); err != nil {
			return err
		}
		t.sleepBetween(100*time.Millisecond, 1500*time.Millisecond)
		if err := t.net.Plug(h); err != nil {
			return err
		}
		t.sleepBetween(100*time.Millisecond, time.Second)
	}
	t.began = time.Now()
	return nil
}

// noDescriptors lowers a rank's RLIMIT_NOFILE to just above its highest open descriptor.
func noDescriptors(t *trial) error {
	v := t.randomRanks(1)[0]
	t.result.Target = fmt.Sprint("rank ", v)
	pid := t.Ranks[v].PID()
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	if err != nil {
		return err
	}
	limit := uint64(0)
	for _, fd := range open {
		n, _ := strconv.ParseUint(fd.Name(), 10, 64) // all names are numeric
		limit = max(limit, n+1)
	}
	return unix.Prlimit(pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: limit, Max: limit}, nil)
}

// firewallDuringJoin blocks incoming connections to one host. Errors on the other hosts must
// include its address.
func firewallDuringJoin(t *trial) error {
	h := t.randomHost()
	t.result.Target = h.Name
	t.wantText = func(r *job.Rank) string {
		if r.Host == h {
			return "" // this rank sees only that its peers never connect
		}
		return h.Addresses[0]
	}
	t.JoinTimeout = joinTimeout
	ranks := append(t.ranksOn(h), -1)
	t.validSuspects = func(int) []int { return ranks }
	if err := t.net.Drop(nil, hostList(h), testhosts.SYNPackets); err != nil {
		return err
	}
	t.began = time.Now()
	return t.Start()
}

// fewDescriptors starts one rank with a limit of 8 file descriptors.
func fewDescriptors(t *trial) error {
	v := t.randomRanks(1)[0]
	t.result.Target = fmt.Sprint("rank ", v)
	t.JoinTimeout = joinTimeout
	t.validSuspects = func(int) []int { return []int{v, -1} }
	t.wantText = func(r *job.Rank) string {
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

// restart kills and restarts a rank that is waiting in Join.
func restart(t *trial) error {
	order := t.randomRanks(len(t.Hosts))
	v, last := order[0], order[len(order)-1]
	t.result.Target = fmt.Sprint("rank ", v)
	if err := t.Start(order[:len(order)-1]...); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(t.ctx, hangTimeout)
	defer cancel()
	if _, err := t.Ranks[v].WaitFor(ctx, job.Joining); err != nil {
		return err
	}
	t.sleepBetween(0, time.Second)
	t.Ranks[v].Signal(syscall.SIGKILL)
	if _, err := t.Ranks[v].Wait(ctx); err != nil {
		return err
	}
	t.began = time.Now()
	return t.Start(v, last)
}

// startSecondJob starts another job on the same hosts and port during bootstrap. The second job may
// fail, but must not hang or compute wrong results.
func startSecondJob(t *trial) error {
	other := job.New("second job", job.Plan{Factor: 100, JoinTimeout: joinTimeout}, t.Hosts...)
	t.ID, other.ID = "first", "second"
	order := t.randomRanks(len(t.Hosts))
	if err := t.Start(order[0]); err != nil {
		return err
	}
	t.sleepBetween(0, time.Second)
	if err := other.Start(); err != nil {
		return err
	}
	t.sleepBetween(0, time.Second)
	if err := t.Start(order[1:]...); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(t.ctx, joinTimeout+hangTimeout)
	defer cancel()
	for _, r := range other.Ranks {
		if _, err := r.Wait(ctx); err != nil {
			t.result.Hangs++
			r.Signal(syscall.SIGKILL)
		}
		t.countWrongSums(r)
	}
	t.began = time.Now()
	return nil
}
