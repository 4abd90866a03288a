package transporttest_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/transporttest"
)

// A faulty transport rejects every second request, so that a test can check that its caller retries.
func ExampleFaulty() {
	ctx := context.Background()
	network := inproc.NewNetwork(inproc.Config{})
	open := func(rank int) transport.Transport {
		tr, err := network.Open(ctx, transport.Identity{Rank: rank, WorldSize: 2})
		if err != nil {
			log.Fatal(err)
		}
		return tr
	}
	sender := transporttest.Faulty(open(0), transporttest.Faults{QueueFullEvery: 2})
	defer sender.Close()
	receiver := open(1)
	defer receiver.Close()

	listener, err := receiver.Listen(ctx)
	if err != nil {
		log.Fatal(err)
	}
	go listener.Accept(ctx)
	conn, err := sender.Dial(ctx, listener.Addr(), transport.Peer{Rank: 1})
	if err != nil {
		log.Fatal(err)
	}

	for range 3 {
		err := conn.PostSend(transport.Request{})
		fmt.Println("rejected:", errors.Is(err, transport.ErrQueueFull))
	}
	// Output:
	// rejected: false
	// rejected: true
	// rejected: false
}
