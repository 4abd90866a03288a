// Server is a tensor-parallel HTTP server that loses no request when a worker fails. Rank 0 takes the
// requests, and all ranks advance them together, as one batch. If a step fails, the surviving ranks call
// Recover and repeat it. docs/guides/serving.md explains the design.
//
//	go build ./examples/server
//	ringo run -np 3 --restarts 10 ./server
//	curl 'localhost:8080/generate?seed=7&steps=5'
//
// This file keeps the group alive, batch.go tracks the requests, http.go has the handlers, and model.go
// the computation.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
)

// programVersion keeps a worker that cannot work with this program out of a running job. Increment it whenever the
// calls or the types of a step change.
const programVersion = "1"

func main() {
	address := flag.String("listen", "localhost:8080", "the `address` on which rank 0 serves HTTP")
	timeout := flag.Duration("timeout", 10*time.Second, "the longest `time` for one step, and for finishing the requests after SIGTERM")
	flag.Parse()

	s := &server{
		timeout: *timeout,
		listen:  func() (net.Listener, error) { return net.Listen("tcp", *address) },
	}
	ctx, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)

	// Even a rank that is told to stop must not exit with 0, or the launcher would not replace it.
	log.Fatalf("stopped serving: %v", s.run(ctx, allreduce.Config{}))
}

// A server is one rank. It outlives its groups.
type server struct {
	timeout time.Duration
	listen  func() (net.Listener, error)

	group atomic.Pointer[allreduce.Group] // the handlers read it, but call no collectives
	web   *http.Server                    // nil on a worker
	batch batch                           // empty on a worker
}

// run joins the group and serves. It returns the reason for stopping, which is the cause of ctx unless
// this rank cannot continue.
func (s *server) run(ctx context.Context, cfg allreduce.Config) error {
	cfg.OpTimeout = s.timeout // lets Recover exclude a rank that is stuck
	cfg.ProgramVersion = programVersion
	g, err := allreduce.Join(ctx, cfg)
	if err != nil {
		return err
	}
	s.use(g)
	defer s.leave()

	if g.Rank() == 0 && hasFrontend(g) {
		if err := s.startHTTP(); err != nil {
			return err
		}
		defer s.web.Close()
	}

	// The ranks go on after ctx has ended, until the running requests have finished.
	serving, stop := context.WithCancelCause(context.WithoutCancel(ctx))
	defer stop(nil)
	context.AfterFunc(ctx, func() {
		s.drain(serving)
		stop(context.Cause(ctx))
	})

	// A worker that is told to stop leaves as soon as rank 0 has left.
	for serving.Err() == nil && (ctx.Err() == nil || hasFrontend(g)) {
		next, err := s.step(serving, g)
		if err != nil && serving.Err() == nil {
			log.Printf("recovering from: %v", err)
			next, err = g.Recover(serving, err)
		}
		if err != nil {
			return cmp.Or(context.Cause(serving), err)
		}

		if next != g {
			s.use(next)
			_ = g.Close() // next has replaced it
			g = next
		}
	}
	return context.Cause(ctx)
}

// step advances each request of the batch by one token, and returns the group for the next step.
func (s *server) step(ctx context.Context, g *allreduce.Group) (*allreduce.Group, error) {
	var states []vector
	if g.Rank() == 0 {
		states = s.batch.next()
	}
	states, err := allreduce.BroadcastValue(ctx, g, states, 0)
	if err != nil {
		return nil, err
	}

	// The requests change only after a success, so the next step repeats one that has failed.
	states, err = forward(ctx, g, states)
	if err != nil {
		return nil, err
	}
	s.batch.advance(states)

	// Without the store no replacement can join, but the group still works.
	next, err := g.Grow(ctx)
	if errors.Is(err, allreduce.ErrStoreLost) {
		return g, nil
	}
	return next, err
}

// use makes g the current group.
func (s *server) use(g *allreduce.Group) {
	s.group.Store(g)
	log.Printf("process %d is rank %d of %d", os.Getpid(), g.Rank(), g.Size())
}

// leave closes the current group. It aborts the group first, because a replacement would be told that the
// job has finished if all ranks left in good order.
func (s *server) leave() {
	g := s.group.Load()
	g.Abort(errors.New("this rank stops serving"))
	_ = g.Close() // it only repeats the abort
}

// hasFrontend reports whether g includes the process that holds the port. That process has launch rank 0,
// which makes it rank 0 of every group that includes it.
func hasFrontend(g *allreduce.Group) bool { return g.Members()[0].LaunchRank == 0 }

// startHTTP serves HTTP in the background.
func (s *server) startHTTP() error {
	listener, err := s.listen()
	if err != nil {
		return err
	}
	log.Printf("listening on %v", listener.Addr())

	mux := http.NewServeMux()
	mux.HandleFunc("GET /generate", s.handleGenerate)
	mux.HandleFunc("GET /healthz", s.handleHealth)
	s.web = &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	s.batch.arrivals = make(chan *request, maxBatch)

	go func() {
		if err := s.web.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			log.Fatal(err)
		}
	}()
	return nil
}

// drain lets the running requests finish, for at most s.timeout. The launcher signals all ranks at once, and
// only rank 0 tracks the requests, so a worker continues until that rank has left.
func (s *server) drain(ctx context.Context) {
	log.Print("finishing the running requests")
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()

	if s.web != nil {
		_ = s.web.Shutdown(ctx) // it fails only if ctx is done
		return
	}
	<-ctx.Done()
}
