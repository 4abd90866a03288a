//go:build linux && cgo

package cuda

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// messageSize is the length of a message that takes two pieces in a staging area.
const messageSize = 4<<20 + 12345

// messageScripts holds what ranks 0 and 1 do in a scenario with messages. Rank 0 sends.
var messageScripts = map[string]func(*messageRank){
	"transfers":       (*messageRank).transfers,
	"one visible GPU": (*messageRank).transfers,
	"receiver dies":   (*messageRank).receiverDies,
	"sender dies":     (*messageRank).senderDies,
}

func runScript(t *testing.T, script string, processes int, viaHost bool, variables ...string) string {
	s := twoRanks(processes, viaHost)
	s.Messages = script
	return s.run(t, variables...)
}

func TestMessagesStayOnGPUs(t *testing.T) {
	for _, processes := range []int{1, 2} {
		assert.NotContains(t, runScript(t, "transfers", processes, wantOnGPUs), "WARN")
	}
}

// TestMessageFaults checks that each fault gives correct results and one warning.
func TestMessageFaults(t *testing.T) {
	const fault, fail = "RINGO_TEST_CUDA_FAULT=", "RINGO_TEST_CUDA_FAIL="
	for variable, warning := range map[string]string{
		fault + "peer-refused":          "PEER_ACCESS_UNSUPPORTED",
		fault + "peer-kernel-zeros":     "pattern test failed: a kernel",
		fault + "peer-copy-zeros":       "pattern test failed: a copy",
		fault + "export-refused":        "cuIpcGetMemHandle",
		fail + "cuIpcOpenMemHandle:2:1": "cuIpcOpenMemHandle", // for the registered buffer, after the area
	} {
		t.Run(variable, func(t *testing.T) {
			out := runScript(t, "transfers", 2, wantViaHost, variable)
			assert.Equal(t, 1, strings.Count(out, warning), out)
		})
	}

	t.Run("one visible GPU", func(t *testing.T) {
		out := runScript(t, "one visible GPU", 2, wantViaHost)
		assert.Equal(t, 1, strings.Count(out, "make all GPUs of the host visible"), out)
	})
	t.Run("disabled", func(t *testing.T) {
		assert.NotContains(t, runScript(t, "transfers", 2, wantViaHost, "RINGO_P2P_DISABLE=1"), "WARN")
	})
}

// TestMessagePeerDies ends a process when the receiver has mapped the source of a message.
func TestMessagePeerDies(t *testing.T) {
	for _, script := range []string{"receiver dies", "sender dies"} {
		t.Run(script, func(t *testing.T) {
			const noLeakCheck = "RINGO_TEST_CUDA_LEDGER=" // the victim leaks
			out := runScript(t, script, 2, wantOnGPUs, noLeakCheck, "RINGO_DUMP_DIR="+t.TempDir())
			assert.Equal(t, 1, strings.Count(out, "survived"), out)
			assert.NotContains(t, out, "has not released")
		})
	}
}

// The rest of this file runs in the child processes.

// A messageRank is a rank of a scenario with messages.
type messageRank struct {
	childRank
	device Device
	seed   byte // of the latest message
}

func (s scenario) runMessages(rank int) {
	ordinal := rank
	if s.Messages == "one visible GPU" {
		check(syscall.Setenv("RINGO_TEST_CUDA_GPUS", strconv.Itoa(rank)))
		ordinal = 0
	}
	d := must(Open(ordinal))
	g := must(allreduce.Join(context.Background(), allreduce.Config{Rank: rank, WorldSize: 2}))
	stream := must(d.NewStream())

	script := messageScripts[s.Messages]
	script(&messageRank{childRank: childRank{scenario: s, group: g, stream: stream}, device: d})

	err := g.Close()
	if peerDied := strings.HasSuffix(s.Messages, "dies"); !peerDied {
		check(err)
	}
	check(stream.Close())
	check(d.Close())
}

func (c *messageRank) sends() bool { return c.group.Rank() == 0 }

// request returns this rank's end of a message in m.
func (c *messageRank) request(m mem.Memory) allreduce.Request {
	if c.sends() {
		r := allreduce.SendRequest[byte](nil, 1)
		r.Src = m
		return r
	}
	r := allreduce.RecvRequest[byte](nil, 0)
	r.Dst = m
	return r
}

// fill returns the contents of a new message, which the sender also stores in m.
func (c *messageRank) fill(m mem.Memory) []byte {
	c.seed++
	data := make([]byte, m.Len())
	must(rand.NewChaCha8([32]byte{1: c.seed}).Read(data))

	if !c.sends() {
		return data
	}
	if m.Device() == nil {
		copy(m.Bytes(), data)
	} else {
		check(copySync(c.stream, m, mem.Bytes(data)))
	}
	return data
}

func (c *messageRank) verify(m mem.Memory, want []byte) {
	got := m
	if m.Device() != nil {
		got = mem.Bytes(make([]byte, m.Len()))
		check(copySync(c.stream, got, m))
	}
	if !bytes.Equal(got.Bytes(), want) {
		check(fmt.Errorf("message %d: %w", c.seed, errBitsDiffer))
	}
}

// transfer sends or receives a message in m, and returns the driver calls of this process.
func (c *messageRank) transfer(m mem.Memory) counters {
	want := c.fill(m)
	before := c.countersAtBarrier()
	check(c.group.Do(context.Background(), c.request(m)))
	used := c.countersAtBarrier().since(before)
	c.verify(m, want)
	return used
}

// expect checks the counters of a message between GPUs whose memory is mapped already. senderBytes is what
// the sender copies on its GPU.
func (c *messageRank) expect(used counters, senderBytes int64) {
	// The counters cover all ranks of the process.
	const receiverBytes = messageSize
	var want int64
	switch {
	case c.scenario.RanksPerProcess == 2:
		want = senderBytes + receiverBytes
	case c.sends():
		want = senderBytes
	default:
		want = receiverBytes
	}

	copiedOnGPUs := used.DeviceBytes == want && used.Kernels == 0
	tookExpectedPath := c.scenario.ViaHost || copiedOnGPUs
	if !c.scenario.allows(used) || !tookExpectedPath {
		check(fmt.Errorf("message %d on rank %d: %v", c.seed, c.group.Rank(), used))
	}
}

// transfers sends from registered and unregistered buffers, which it frees at once, and between the host
// and a GPU.
func (c *messageRank) transfers() {
	const offset = 4321
	for range 2 { // the second allocation may get the address of the first, and gets its export number
		buffer := must(c.device.Alloc(offset + messageSize))
		m := buffer.Slice(offset, messageSize)

		registration := must(c.group.Register(buffer))
		c.transfer(m) // maps the memory
		c.expect(c.transfer(m), 0)
		check(registration.Close())

		c.expect(c.transfer(m), messageSize)
		check(c.device.Free(buffer))
	}

	buffer := must(c.device.Alloc(1 << 20))
	for rankWithHostBuffer := range 2 {
		if c.group.Rank() == rankWithHostBuffer {
			c.transfer(mem.Bytes(make([]byte, buffer.Len())))
		} else {
			c.transfer(buffer)
		}
	}
	check(c.device.Free(buffer))
}

// A watchedDevice calls imported after it has mapped the source of a message.
type watchedDevice struct {
	reduce.Device
	imported func()
}

func (d *watchedDevice) Import(handle []byte) (mem.Memory, func() error, error) {
	m, release, err := d.Device.Import(handle)
	if m.Len() == messageSize {
		d.imported()
	}
	return m, release, err
}

// interrupt transfers a message between registered buffers, and has the receiver call kill to end one of the
// processes. It returns in the other one.
func (c *messageRank) interrupt(kill func(peerPID int)) error {
	pids := make([]int64, 2)
	pids[c.group.Rank()] = int64(os.Getpid())
	check(allreduce.AllReduce(context.Background(), c.group, pids, reduce.Sum))
	peerPID := int(pids[1-c.group.Rank()])

	buffer := must(c.device.Alloc(messageSize))
	registration := must(c.group.Register(buffer))
	want := c.fill(buffer)

	watched := &watchedDevice{Device: c.device, imported: func() { kill(peerPID) }}
	err := c.group.Do(context.Background(), c.request(mem.At(watched, buffer.Address(), buffer.Len())))
	if err == nil {
		c.verify(buffer, want)
	}
	check(registration.Close())

	awaitExit(peerPID) // until then, the fake driver may count its mapping
	check(c.device.Free(buffer))
	fmt.Println("survived")
	return err
}

func awaitExit(pid int) {
	for syscall.Kill(pid, 0) == nil {
		<-time.After(time.Millisecond)
	}
}

func (c *messageRank) receiverDies() {
	err := c.interrupt(func(int) { syscall.Exit(0) })
	if blame, ok := errors.AsType[*allreduce.RankError](err); !ok || blame.Rank != 1 {
		check(fmt.Errorf("the send returned %w, want an error that names rank 1", err))
	}
}

// senderDies accepts an error or the right data.
func (c *messageRank) senderDies() {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR1)
	go func() {
		<-signals
		syscall.Exit(0)
	}()

	_ = c.interrupt(func(sender int) {
		check(syscall.Kill(sender, syscall.SIGUSR1))
		awaitExit(sender)
	})
}
