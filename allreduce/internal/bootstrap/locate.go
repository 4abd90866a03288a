package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"math/bits"
	"os"
	"slices"
	"syscall"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

// linkTestJob distinguishes the job ID of a link test from those of the collectives and the messages.
const linkTestJob = 0x6c696e6b // "link"

// locate tests the links of a generation that follows a link failure; see [membership.Generation.Locate].
//
// It tests the last transport in the order of fallbacks, typically TCP, because a rank that is reachable on
// that transport need not be evicted. It opens a second instance of the transport, so that closing the instance
// ends all unfinished test connections. It also tests the networks that the job has been avoiding, which may
// have been repaired.
func (cs *Connections) locate(ctx context.Context) error {
	if err := cs.awaitDescriptor(ctx); err != nil {
		return err
	}

	name := cs.lastResort()
	o, err := cs.openInstance(ctx, name, cs.identity.Job^linkTestJob)
	if err != nil {
		return fmt.Errorf("open a transport to test the links: %w", err)
	}

	test := cs.startLinkTest(ctx, o, name)
	diagnosis, err := cs.Generation.Locate(ctx, test.await)
	closeErr := test.close()
	unreachable := len(diagnosis.Dropped) > 0
	if err != nil && !unreachable {
		return errors.Join(err, closeErr)
	}

	cs.warnOfAvoidedNetworks(name, &diagnosis)
	if cs.Generation.IsSubgroup() { // its test may not cover the broken link for which other groups avoid a network
		diagnosis.Avoided |= cs.cfg.history.avoidedNetworks()
	}
	cs.avoidNetworks(diagnosis.Avoided)
	if !unreachable {
		return closeErr
	}

	err = fmt.Errorf("%w: %s", err, cs.describeFault(name, cs.reasonToDrop(&diagnosis)))
	if test.firstErr != nil {
		err = fmt.Errorf("%w; rank %d: %s", err, cs.Health.LaunchRank(cs.rank()), test.firstErr.Error())
	}
	return err
}

// awaitDescriptor returns an error if this process has no file descriptor to spare for as long as the peer timeout.
//
// Such a rank could accept no connection, so the link test would drop it and blame the network. The listener does report
// the shortage, but only after the peer timeout, and the test is over by then.
func (cs *Connections) awaitDescriptor(ctx context.Context) error {
	const attempts = 100
	limit := cs.cfg.PeerTimeout

	for attempt := 0; ; attempt++ {
		f, err := os.Open(os.DevNull)
		if err == nil {
			return f.Close()
		}
		if isShortage := errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE); !isShortage {
			return nil // a sandbox may lack the file
		}

		if attempt == attempts {
			return fmt.Errorf("%w for %v (check ulimit -n): %w", extension.ErrCannotAccept, limit, err)
		}
		if !sleep.For(ctx, limit/attempts) {
			return context.Cause(ctx)
		}
	}
}

// reasonToDrop returns the fault of a link to a rank that d drops. If possible, this rank is one of its ends.
func (cs *Connections) reasonToDrop(d *membership.Diagnosis) membership.LinkFault {
	isOwn := func(f membership.LinkFault) bool { return d.Drops(f) && slices.Contains(f.Ends[:], cs.rank()) }
	i := slices.IndexFunc(d.Faults, isOwn)
	if i < 0 {
		i = slices.IndexFunc(d.Faults, d.Drops)
	}
	return d.Faults[max(i, 0)]
}

// warnOfAvoidedNetworks logs an example of a fault for each network that d gives up, unless the job was avoiding
// that network already. Of the ranks that stay, the lowest one logs.
func (cs *Connections) warnOfAvoidedNetworks(name string, d *membership.Diagnosis) {
	speaker := 0
	for slices.Contains(d.Dropped, speaker) {
		speaker++
	}
	if cs.rank() != speaker {
		return
	}

	explained := cs.avoided
	for _, f := range d.Faults {
		if d.Drops(f) || f.Networks&^explained == 0 {
			continue
		}
		explained |= f.Networks
		cs.cfg.Logger.Warn("a network in RINGO_NETWORK has failed, falling back to the other networks",
			"cause", cs.describeFault(name, f),
			"fix", "check the cables, the firewall and the MTU on the path between these addresses")
	}
}

// describeFault names the ranks of f and their addresses on the first of its networks. name is the transport that
// was tested.
func (cs *Connections) describeFault(name string, f membership.LinkFault) string {
	network := bits.TrailingZeros(uint(f.Networks))
	describeEnd := func(rank int) string {
		addrs := networksOf(cs.open[name].tr, cs.members[rank].endpoint(name).Addr)
		addr := addrs[0] // stands in for a network that the rank lacks
		if network < len(addrs) {
			addr = addrs[network]
		}
		return fmt.Sprintf("rank %d at %s", cs.Health.LaunchRank(rank), addr)
	}
	return fmt.Sprintf("test messages of full size do not pass between %s and %s", describeEnd(f.Ends[0]), describeEnd(f.Ends[1]))
}

// lastResort returns the name of the last transport that connects all members.
func (cs *Connections) lastResort() string {
	links := cs.links
	for links.messages != links.memory { // a transport that also provides the shared memory cannot be replaced
		fallback, err := links.without(cs.members, exclusion{transport: links.messages})
		if err != nil {
			break
		}
		links = fallback
	}
	return links.messages
}
