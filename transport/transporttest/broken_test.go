package transporttest_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/transporttest"
)

// broken is a transport that violates the contract rule named by defect.
type broken struct {
	transport.Transport
	defect string
	waste  []*int                // keeps an allocation from being optimized away
	again  *transport.Completion // a completion to deliver twice
}

func (b *broken) Unwrap() transport.Transport { return b.Transport }

func (b *broken) Caps() transport.Caps {
	c := b.Transport.Caps()
	if b.defect == "QueueFull" {
		c.QueueDepth++
	}
	return c
}

func (b *broken) Poll(done []transport.Completion) (int, error) {
	if b.defect == "PollNeverBlocks" {
		//nolint:forbidigo // simulates a transport that blocks
		time.Sleep(50 * time.Millisecond)
	}
	if b.defect == "SteadyStateAllocs" {
		b.waste = []*int{new(int)}
	}
	if b.again != nil && len(done) > 0 {
		done[0] = *b.again
		b.again = nil
		return 1, nil
	}

	n, err := b.Transport.Poll(done)
	for i := range done[:n] {
		b.corrupt(&done[i])
	}
	return n, err
}

// corrupt applies the defects that concern completions.
func (b *broken) corrupt(c *transport.Completion) {
	switch b.defect {
	case "TagEcho":
		c.Tag &^= 1 << 31
	case "ZeroLength":
		c.Seq = 0
	case "ShorterSend":
		c.N++
	case "CloseUnblocks":
		if c.Err != nil {
			again := *c
			b.again = &again
		}
	case "CloseDelivers":
		if c.N == 10000 { // the size of that check's messages
			c.Err = errors.New("injected failure")
		}
	case "PeerDeath", "Truncated":
		if c.Err != nil {
			c.Err = &transport.OpError{Err: transport.ErrProtocol}
		}
	}
}

func (b *broken) Wait(ctx context.Context) error {
	if b.defect == "WaitSleeps" {
		return ctx.Err() // makes the caller spin
	}

	err := b.Transport.Wait(ctx)
	if b.defect == "WaitCancel" && err != nil {
		return errors.New("something else")
	}
	return err
}

func (b *broken) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	c, err := b.Transport.Dial(ctx, addr, peer)
	if err != nil {
		if b.defect == "DialRefused" {
			err = &transport.OpError{Peer: peer.Rank, Err: transport.ErrPeerLost} // lacks the address
		}
		return nil, err
	}
	return &brokenConn{Conn: c, b: b}, nil
}

// brokenConn is a connection that a broken transport has dialed.
type brokenConn struct {
	transport.Conn
	b     *broken
	stash *transport.Request // a send that waits to be overtaken
}

func (c *brokenConn) Peer() transport.Peer {
	p := c.Conn.Peer()
	if c.b.defect == "Independent" {
		p.Index = 0
	}
	return p
}

func (c *brokenConn) PostSend(req transport.Request) error {
	switch c.b.defect {
	case "Order": // swap consecutive sends
		if c.stash == nil {
			c.stash = &req
			return nil
		}
		first := *c.stash
		c.stash = nil
		secondErr := c.Conn.PostSend(req)
		firstErr := c.Conn.PostSend(first)
		return errors.Join(secondErr, firstErr)
	case "SubRange":
		req.Off = 0
	case "MaxMessage":
		req.Len = min(req.Len, 1<<20)
	case "InvalidRange": // hide the error
		err := c.Conn.PostSend(req)
		if errors.Is(err, transport.ErrInvalid) {
			return nil
		}
		return err
	}
	return c.Conn.PostSend(req)
}

// breakEnv names the defect of TestBrokenTransport.
const breakEnv = "RINGO_TEST_BREAK"

// TestBrokenTransport runs in a child process of TestSuiteDetectsViolations.
func TestBrokenTransport(t *testing.T) {
	defect := os.Getenv(breakEnv)
	if defect == "" {
		t.Skip(breakEnv + " is not set")
	}
	transporttest.Run(t, wrappedConfig(func(tr transport.Transport) transport.Transport {
		return &broken{Transport: tr, defect: defect}
	}))
}

// TestSuiteDetectsViolations checks that violating a rule fails the corresponding subtest. That
// subtest runs in a child process, so that its failure does not fail this test.
func TestSuiteDetectsViolations(t *testing.T) {
	defects := []string{
		"Order", "TagEcho", "ZeroLength", "MaxMessage", "SubRange", "ShorterSend", "Truncated",
		"QueueFull", "InvalidRange", "PollNeverBlocks", "WaitSleeps", "WaitCancel",
		"CloseUnblocks", "CloseDelivers", "PeerDeath", "Independent", "DialRefused", "SteadyStateAllocs",
	}
	for _, defect := range defects {
		t.Run(defect, func(t *testing.T) {
			t.Parallel()
			cmd := exec.Command(os.Args[0], "-test.run=^TestBrokenTransport$/^"+defect+"$", "-test.v")
			cmd.Env = append(os.Environ(), breakEnv+"="+defect, "RINGO_TEST_TIMED=1") // a slow child still fails
			out, err := cmd.CombinedOutput()

			if defect == "SteadyStateAllocs" && strings.Contains(string(out), "race detector") {
				t.Skip("the race detector allocates")
			}
			subtestFailed := strings.Contains(string(out), "--- FAIL: TestBrokenTransport/"+defect)
			if err == nil || !subtestFailed {
				t.Errorf("the suite did not detect the violation: %v\n%s", err, out)
			}
		})
	}
}
