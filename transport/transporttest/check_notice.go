package transporttest

import (
	"bytes"
	"context"

	"github.com/ringo-ccl/ringo/transport"
)

// checkNotice tests rule 34 (Notice): a notice has been handled when SendNotice succeeds, although the ranks
// have no connection and do not poll.
func checkNotice(f *fixture) {
	ranks := f.open(4)
	if _, ok := ranks[0].tr.(transport.Notifier); !ok {
		f.Skip("the transport is not a Notifier")
	}
	receiver, sender, closed, killed := ranks[0], ranks[1], ranks[2], ranks[3]
	addr := receiver.listen().Addr()
	send := func(ctx context.Context, from *rank, notice []byte) error {
		return from.tr.(transport.Notifier).SendNotice(ctx, addr, receiver.number, notice)
	}

	if err := send(f.ctx, sender, []byte("discarded")); err != nil {
		f.Errorf("SendNotice to a rank without a handler: %v", err)
	}

	handled := make(chan []byte, 8)
	receiver.tr.(transport.Notifier).OnNotice(func(notice []byte) { handled <- notice })
	for _, size := range []int{0, 100, transport.MaxNotice} {
		notice := bytes.Repeat([]byte{byte(size + 1)}, size)
		if err := send(f.ctx, sender, notice); err != nil {
			f.Fatalf("SendNotice of %d bytes: %v", size, err)
		}
		if len(handled) != 1 || !bytes.Equal(<-handled, notice) {
			f.Fatalf("SendNotice of %d bytes returned, but the handler has not received exactly that notice", size)
		}
	}

	f.wantError(send(f.ctx, sender, make([]byte, transport.MaxNotice+1)), transport.ErrInvalid)
	closed.close()
	f.wantError(send(f.ctx, closed, nil), transport.ErrClosed)
	if f.cfg.Kill != nil {
		killed.kill()
		f.wantError(send(f.ctx, killed, nil), transport.ErrClosed)
	}

	stranger := f.open(len(ranks))[sender.number]
	ctx, cancel := context.WithTimeout(f.ctx, pause)
	defer cancel()
	if err := send(ctx, stranger, nil); err == nil {
		f.Error("SendNotice from another job succeeded")
	}

	receiver.close()
	f.wantError(send(f.ctx, sender, nil), transport.ErrPeerClosed, transport.ErrPeerLost)
	equal(f, "the number of unexpected notices", len(handled), 0)
}
