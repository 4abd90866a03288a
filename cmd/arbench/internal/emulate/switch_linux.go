package emulate

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/nshost"
)

// A tunSwitch passes packets between the TUN devices of the hosts at the times that its fabric computes.
// Only String and Record may be called concurrently with run.
type tunSwitch struct {
	devices []unix.PollFd // by host
	fabric  *fabric
	start   time.Time
	free    []*packet

	priority realTimePriority

	offloads   int // of the devices
	packetSize int // the most that a device returns at once

	mu      sync.Mutex
	totals  Record // without the CPU time
	dropped int64  // packets
}

func newTUNSwitch(hosts []*nshost.Host, spec Spec, seed uint64) (*tunSwitch, error) {
	// With these offloads, a system call moves up to 64 KiB, and nobody computes checksums.
	s := &tunSwitch{start: time.Now(), offloads: unix.TUN_F_CSUM | unix.TUN_F_TSO4, packetSize: maxPacket}
	if spec.dropsPackets() { // the kernel must divide the segments, or a drop would take several packets at once
		s.offloads = unix.TUN_F_CSUM
		s.packetSize = virtioHeader + mtu
	}
	s.fabric = newFabric(spec, rand.New(rand.NewPCG(seed, 1)), s.drop)

	for _, h := range hosts {
		if err := h.Do(s.addDevice); err != nil {
			return nil, fmt.Errorf("/dev/net/tun: %w", err)
		}
	}
	return s, nil
}

// addDevice creates the device of the calling thread's host.
func (s *tunSwitch) addDevice() error {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	s.devices = append(s.devices, unix.PollFd{Fd: int32(fd), Events: unix.POLLIN})

	request, _ := unix.NewIfreq(device) // fails only for a long name
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return err
	}
	return unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, s.offloads)
}

func (s *tunSwitch) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()

	text := fmt.Sprintf("packets were %v late on average", s.totals.MeanLateness().Round(time.Microsecond))
	if s.priority.denied.Load() {
		text += " (the switch has no real-time priority, which needs root)"
	}
	if s.fabric.spec.dropsPackets() {
		text += fmt.Sprintf("; %d of %d were dropped", s.dropped, s.totals.Packets+s.dropped)
	}
	if algorithm := s.fabric.spec.congestionControl(); algorithm != "" {
		text += "; TCP with " + algorithm
	}
	return text
}

// Record returns the totals so far. The CPU time is that of the process, which should do little else.
func (s *tunSwitch) Record() Record {
	s.mu.Lock()
	r := s.totals
	s.mu.Unlock()

	var cpu unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &cpu) // fails only for an unknown clock
	r.CPU = time.Duration(cpu.Nano())
	return r
}

// run forwards packets until a device fails.
func (s *tunSwitch) run() error {
	previous := time.Since(s.start)
	for {
		s.priority.follow()
		next, err := s.deliver()
		if err != nil {
			return err
		}

		if err := rawPoll(s.devices, max(next-time.Since(s.start), 0)); err != nil {
			return fmt.Errorf("poll: %w", err)
		}

		now := time.Since(s.start)
		if carriedPackets := next != never; carriedPackets {
			s.countActivity(now - previous)
		}
		previous = now

		// One packet per host, so that a burst does not hold up the deliveries.
		for host, d := range s.devices {
			if d.Revents == 0 {
				continue
			}
			if err := s.accept(host); err != nil {
				return err
			}
		}
	}
}

// deliver writes the packets that have arrived, and returns the time at which to call it again.
func (s *tunSwitch) deliver() (time.Duration, error) {
	for {
		now := time.Since(s.start)
		p, retry := s.fabric.receive(now)
		if p == nil {
			return retry, nil
		}

		if _, err := rawTransfer(unix.SYS_WRITE, s.devices[p.to].Fd, p.data); err != nil {
			return 0, fmt.Errorf("write to host %d: %w", p.to+1, err)
		}
		s.countDelivery(p, now)
		s.free = append(s.free, p)
	}
}

// countActivity records a period in which packets were on their way.
func (s *tunSwitch) countActivity(period time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.totals.Active += period
}

// countDelivery records that p was delivered now.
func (s *tunSwitch) countDelivery(p *packet, now time.Duration) {
	spec := &s.fabric.spec

	s.mu.Lock()
	defer s.mu.Unlock()
	s.totals.Packets++
	s.totals.Delay += spec.delay(p.from, p.to)
	s.totals.Transmission += transmissionTime(len(p.data), spec.Gbit)
	s.totals.Lateness += now - p.due
}

// accept reads a packet from a host whose device is readable.
func (s *tunSwitch) accept(host int) error {
	p := s.newPacket()
	n, err := rawTransfer(unix.SYS_READ, s.devices[host].Fd, p.data[:s.packetSize])
	if err != nil {
		return fmt.Errorf("read from host %d: %w", host+1, err)
	}
	p.data = p.data[:n]

	var onlyAcknowledges bool
	p.route, onlyAcknowledges = classify(host, p.data)
	switch {
	case p.to < 0 || p.to >= len(s.devices):
		s.free = append(s.free, p)
	case onlyAcknowledges:
		// A queue here can hold a whole window, unlike that of a NIC. Acknowledgments that waited in it
		// would slow down every algorithm in which two hosts send to each other.
		s.fabric.sendExpress(p, time.Since(s.start))
	default:
		s.fabric.send(p, time.Since(s.start))
	}
	return nil
}

func (s *tunSwitch) drop(p *packet) {
	s.free = append(s.free, p)

	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropped++
}

func (s *tunSwitch) newPacket() *packet {
	last := len(s.free) - 1
	if last < 0 {
		return &packet{data: make([]byte, s.packetSize)}
	}
	p := s.free[last]
	s.free = s.free[:last]
	return p
}

// The lengths of the headers of a packet, without options.
const (
	virtioHeader = 10
	ipHeader     = 20
	tcpHeader    = 20
)

// classify returns the route of a packet that host from has sent. Its destination is -1 unless the packet is
// IPv4 without options. It also reports whether the packet is a TCP segment without data, and without a flag
// other than ACK.
func classify(from int, data []byte) (r route, onlyAcknowledges bool) {
	const plainIPv4, ackFlag = 0x45, 0x10
	if len(data) < virtioHeader+ipHeader || data[virtioHeader] != plainIPv4 {
		return route{from: from, to: -1}, false
	}

	ip := data[virtioHeader:]
	protocol, lastOctet, segment := ip[9], ip[19], ip[ipHeader:]
	r = route{from: from, to: int(lastOctet) - 1}
	if protocol != unix.IPPROTO_TCP || len(segment) < tcpHeader {
		return r, false
	}

	r.ports = binary.BigEndian.Uint32(segment)
	dataOffset, flags := 4*int(segment[12]>>4), segment[13]
	return r, flags == ackFlag && len(segment) == dataOffset
}
