package rdzv

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

const (
	// busyTTL is far shorter than a round of the scheduler, which takes at least 10 ms per goroutine.
	busyTTL = 3 * time.Second
	// goroutinesVariable tells a child how many goroutines to run on its only P.
	goroutinesVariable = "RENDEZVOUS_TEST_GOROUTINES"
)

// runCrowdedClient holds the key "held", and exits if it gives up the lease.
func runCrowdedClient() {
	_, lease, err := holdInChild(busyTTL)
	fmt.Println("ready", err)
	crowd()
	<-lease.Expired
	os.Exit(1)
}

func runCrowdedServer() {
	s, err := Serve(context.Background(), "127.0.0.1:0", ServerConfig{})
	fmt.Println(s.Addr(), err)
	for s.Stats().Keys == 0 {
		<-time.After(time.Millisecond)
	}
	<-time.After(busyTTL / 8) // for the response
	crowd()

	// A client would hear of an expired lease only a round later, so exit instead.
	var check func()
	check = func() {
		if s.Stats().Keys == 0 {
			os.Exit(1)
		}
		time.AfterFunc(busyTTL/10, check)
	}
	check()
	select {}
}

// crowd starts goroutines that never block.
func crowd() {
	runtime.GOMAXPROCS(1)
	n, _ := strconv.Atoi(os.Getenv(goroutinesVariable))
	for range n {
		go func() {
			for { //nolint:staticcheck // stays runnable
			}
		}()
	}
}

// relay returns the address of a proxy for one connection to addr. It hides that both ends are on this
// host, and makes the loss of that connection final.
func relay(t *testing.T, addr string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { l.Close() })

	go func() {
		front, err := l.Accept()
		l.Close()
		if err != nil {
			return
		}
		defer front.Close()
		back, err := net.Dial("tcp", addr)
		if err != nil {
			return
		}
		go func() {
			io.Copy(back, front)
			back.Close()
		}()
		io.Copy(front, back)
	}()
	return l.Addr().String()
}

// Thousands of runnable goroutines on either side must not end a lease, but SIGSTOP must.
func TestBusyGoroutines(t *testing.T) {
	testenv.Long(t)
	testenv.NeedTimed(t) // the pulses must arrive within busyTTL
	for _, goroutines := range []string{"1024", "4096"} {
		t.Run(goroutines, func(t *testing.T) {
			t.Setenv(goroutinesVariable, goroutines)

			s, lines := serveTest(t, ServerConfig{})
			busyClient := startChild(t, roleCrowdedClient, relay(t, s.Addr()))
			busyServer := startChild(t, roleCrowdedServer, "")
			c := dialTest(t, relay(t, busyServer.word), "")
			lease := hold(t, c, busyTTL)

			select {
			case line := <-lines:
				t.Fatal("the busy client lost its lease:", line)
			case <-lease.Expired:
				t.Fatal("the client of the busy server lost its lease")
			case <-time.After(2 * busyTTL):
			}
			require.True(t, c.Connected())
			require.Equal(t, 1, s.Stats().Leases)

			require.NoError(t, busyClient.Signal(syscall.SIGSTOP))
			require.NoError(t, busyServer.Signal(syscall.SIGSTOP))
			lines.next(t, "lease expired", fmt.Sprint("pid ", busyClient.Pid))
			eventually(t, func() bool { return isDone(lease.Expired) })
		})
	}
}
