package transport_test

import (
	"context"
	"fmt"
	"log"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// Two ranks of one process exchange a message.
func Example() {
	ctx := context.Background()
	network := inproc.NewNetwork(inproc.Config{})
	join := func(rank int) transport.Transport {
		tr, err := network.Open(ctx, transport.Identity{Rank: rank, WorldSize: 2})
		if err != nil {
			log.Fatal(err)
		}
		return tr
	}
	sender := join(0)
	defer sender.Close()
	receiver := join(1)
	defer receiver.Close()

	listener, err := receiver.Listen(ctx)
	if err != nil {
		log.Fatal(err)
	}

	// Rank 0 connects and sends. Dial blocks until rank 1 accepts.
	go func() {
		conn, err := sender.Dial(ctx, listener.Addr(), transport.Peer{Rank: 1})
		if err != nil {
			log.Fatal(err)
		}
		region, _ := sender.Register(mem.Bytes([]byte("hello")))
		if err := conn.PostSend(transport.Request{Region: region, Len: 5, Tag: 42}); err != nil {
			log.Fatal(err)
		}
	}()

	// Rank 1 accepts and posts a receive, which may be longer than the message.
	conn, err := listener.Accept(ctx)
	if err != nil {
		log.Fatal(err)
	}
	buf := make([]byte, 16)
	region, _ := receiver.Register(mem.Bytes(buf))
	if err := conn.PostRecv(transport.Request{Region: region, Len: len(buf)}); err != nil {
		log.Fatal(err)
	}

	// Wait may return spuriously, so only Poll tells whether the receive has completed.
	var done [1]transport.Completion
	for {
		n, err := receiver.Poll(done[:])
		if err != nil {
			log.Fatal(err)
		}
		if n == 1 {
			break
		}
		if err := receiver.Wait(ctx); err != nil {
			log.Fatal(err)
		}
	}

	received := done[0]
	fmt.Printf("%s, tag %d, from rank %d\n", buf[:received.N], received.Tag, received.Peer.Rank)
	// Output: hello, tag 42, from rank 0
}
