package allreduce_test

// This file adds pools to the generated programs. In a pool, several ranks send to a server, which receives from
// AnySource once all messages have arrived. It must serve the senders in turn.

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// In other programs, a server learns from a later message that those of the pool have arrived, so it has read them.
// Here it pauses, which leaves them in the transport.
func TestProgramsWithUnreadPools(t *testing.T) {
	forEachProgram(t, 2, func(t *testing.T, r *rand.Rand) {
		synctest.Test(t, func(t *testing.T) {
			p := new(generatedProgram)
			p.begin(r, 3+r.IntN(3))
			server := oneOf(r, p.world)
			if r.IntN(4) == 0 {
				p.addListener(server)
			}
			p.addPool(server, p.world, 5*time.Second)
			for _, m := range p.world {
				p.addClose(m)
			}

			link := oneOf(r, []inproc.Config{{}, {Latency: 20 * time.Millisecond}})
			configs := sameConfigs(len(p.threads), using(modeledNetwork(link)))
			for _, client := range attachStore(configs) {
				defer client.Close()
			}
			p.run(t, configs)
		})
	})
}

// addPool adds a pool. Without a pause, the server waits for a final message from each sender. With one, it relies on
// that time for the messages of most senders to arrive.
func (p *generatedProgram) addPool(server *participant, senders []*participant, pause time.Duration) {
	const firstPoolTag = 1000 // above those of addMessage
	tag := firstPoolTag + 2*len(p.listing)
	finalTag := tag + 1
	serverThread := p.anyThread()
	p.paused += pause

	backlog := make([]int, len(server.group))
	var confirming []int
	for _, from := range senders {
		backlog[from.rank] = 1 + p.rand.IntN(8)
		tags := slices.Repeat([]int{tag}, backlog[from.rank])
		if pause == 0 || p.rand.IntN(4) == 0 {
			tags = append(tags, finalTag)
			confirming = append(confirming, from.rank)
		}
		p.addStartedSends(from, server, tags)
	}

	way := oneOf(p.rand, []string{"Do", "Start", "Probe", "TryProbe"})
	text := fmt.Sprintf("serves %v messages with %s, after a pause of %v and final messages from %v", backlog, way, pause, confirming)
	p.add(server, serverThread, text, func(ctx context.Context) error {
		<-time.After(pause)
		for _, rank := range confirming {
			if err := allreduce.RecvTagged[byte](ctx, server.g, nil, rank, finalTag); err != nil {
				return err
			}
		}
		return serveInTurn(backlog, func() (allreduce.Status, error) { return receiveFromAny(ctx, server.g, way, tag) })
	})
}

// addStartedSends adds a step that starts an empty message for each of tags.
func (p *generatedProgram) addStartedSends(from, to *participant, tags []int) {
	p.add(from, p.anyThread(), fmt.Sprintf("starts sends to %d with tags %v", to.rank, tags), func(ctx context.Context) (err error) {
		for _, tag := range tags {
			send := allreduce.SendRequest[byte](nil, to.rank)
			send.Tag = tag
			err = errors.Join(err, from.submit(ctx, send, true, func() error { return nil }))
		}
		return err
	})
}

// serveInTurn receives backlog[rank] messages from each rank. It fails if a rank gets more than two messages ahead
// of another that has some left.
func serveInTurn(backlog []int, receive func() (allreduce.Status, error)) error {
	var order []int
	served := make([]int, len(backlog))
	for !slices.Equal(served, backlog) {
		status, err := receive()
		if err != nil {
			return err
		}
		order = append(order, status.Source)
		served[status.Source]++

		for rank := range backlog {
			if served[rank] < backlog[rank] && served[status.Source] > served[rank]+2 {
				return fmt.Errorf("rank %d has missed its turn: the sources are %v", rank, order)
			}
		}
	}
	return nil
}

func receiveFromAny(ctx context.Context, g *allreduce.Group, way string, tag int) (status allreduce.Status, err error) {
	switch way {
	case "Do":
		return allreduce.RecvUpTo[byte](ctx, g, nil, allreduce.AnySource, tag)
	case "Start":
		w, err := g.Start(ctx, allreduce.RecvUpToRequest[byte](nil, allreduce.AnySource, tag))
		if err != nil {
			return status, err
		}
		err = w.Wait(ctx)
		return w.Status(), err
	case "TryProbe":
		var found bool
		if status, found, err = g.TryProbe(allreduce.AnySource, tag); !found && err == nil {
			err = errNoMessage
		}
	default:
		status, err = g.Probe(ctx, allreduce.AnySource, tag)
	}
	if err != nil {
		return status, err
	}

	received, err := allreduce.RecvUpTo[byte](ctx, g, nil, allreduce.AnySource, tag)
	if err == nil && received != status {
		err = fmt.Errorf("received %+v after probing %+v", received, status)
	}
	return received, err
}
