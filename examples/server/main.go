// Server is a tensor-parallel HTTP server: rank 0 takes the requests, and all ranks compute each
// answer together. docs/guides/serving.md explains it.
//
//	go build ./examples/server
//	ringo run -np 3 --restarts 10 ./server
//	curl 'localhost:8080/generate?seed=7&steps=5'
//
// This file forms the groups, http.go has the handlers, and model.go the computation.
package main

import (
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

// numLanes is the number of requests that are served at the same time.
const numLanes = 4

var errStuck = errors.New("this rank is stuck in a request, and must be restarted")

func main() {
	address := flag.String("listen", "localhost:8080", "the `address` on which rank 0 serves HTTP")
	timeout := flag.Duration("timeout", 10*time.Second, "the longest `time` for one step, and for finishing the requests after SIGTERM")
	flag.Parse()

	s := &server{
		timeout: *timeout,
		listen:  func() (net.Listener, error) { return net.Listen("tcp", *address) },
	}

	ctx, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)

	// A replacement may need a long time to load its part of the model, so Join has no time limit.
	// It still logs which ranks are missing.
	if err := s.run(ctx, allreduce.Config{JoinTimeout: -1}); err != nil {
		log.Fatal(err)
	}

	// A rank that is told to stop must not exit with 0, or the launcher would not replace it.
	log.Fatal(context.Cause(ctx))
}

// A server is one rank. It outlives its groups.
type server struct {
	timeout time.Duration
	listen  func() (net.Listener, error)

	web     *http.Server            // nil except on rank 0
	current atomic.Pointer[session] // nil until the ranks have joined
}

// A session holds the groups of one Join. A lane is a subgroup of all ranks that serves one request
// at a time.
type session struct {
	groups []*allreduce.Group    // the result of Join, and the lanes
	free   chan *allreduce.Group // the lanes that are not in use

	ctx context.Context // canceled with the first failure of any group
	end context.CancelCauseFunc
}

// run serves until ctx is done, and joins again after each failure.
func (s *server) run(ctx context.Context, cfg allreduce.Config) error {
	for ctx.Err() == nil {
		world, err := allreduce.Join(ctx, cfg)
		if err == nil {
			err = s.serve(ctx, world)
		}
		if err != nil && ctx.Err() == nil {
			return err
		}
	}

	if s.web != nil {
		return s.web.Close()
	}
	return nil
}

// serve serves requests until a group fails, or until ctx is done and the running requests have finished.
// It then closes world, and returns an error if this process cannot continue.
func (s *server) serve(ctx context.Context, world *allreduce.Group) error {
	if world.Rank() == 0 && s.web == nil {
		if err := s.startHTTP(); err != nil {
			_ = world.Close() // err is more informative
			return err
		}
	}

	session := &session{free: make(chan *allreduce.Group, numLanes)}
	session.ctx, session.end = context.WithCancelCause(context.WithoutCancel(ctx))
	session.add(world)
	for range numLanes {
		lane, err := world.Split(ctx, 0, world.Rank())
		if err != nil {
			session.end(err)
			break
		}
		session.add(lane)

		if world.Rank() == 0 {
			session.free <- lane
			continue
		}
		go func() {
			session.end(s.work(context.WithoutCancel(ctx), lane))
			session.free <- lane
		}()
	}

	s.current.Store(session)
	if session.ctx.Err() == nil {
		log.Printf("process %d is ready", os.Getpid())
	}

	select {
	case <-session.ctx.Done():
	case <-ctx.Done():
		s.drain(session)
		session.end(context.Cause(ctx))
	}
	log.Printf("stopped serving: %v", context.Cause(session.ctx))
	return session.close(s.timeout)
}

// drain lets the running requests finish, for at most s.timeout. The launcher signals all ranks at once, and
// only rank 0 tracks the requests, so a worker continues until that rank ends the session.
func (s *server) drain(session *session) {
	log.Print("finishing the running requests")
	ctx, cancel := context.WithTimeout(session.ctx, s.timeout)
	defer cancel()

	if s.web != nil {
		_ = s.web.Shutdown(ctx) // it fails only if ctx is done
		return
	}
	<-ctx.Done()
}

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
	go func() {
		if err := s.web.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			log.Fatal(err)
		}
	}()
	return nil
}

// work is the loop of a worker in one lane. It returns when the lane fails.
func (s *server) work(ctx context.Context, lane *allreduce.Group) error {
	for {
		var next [1]request
		if err := allreduce.Broadcast(allreduce.Idle(ctx), lane, next[:], 0); err != nil {
			return err
		}
		if _, err := s.generate(ctx, lane, next[0]); err != nil {
			return err
		}
	}
}

// add makes a failure of g end the session, even if no request is running.
func (s *session) add(g *allreduce.Group) {
	s.groups = append(s.groups, g)
	go func() {
		<-g.Done()
		s.end(g.Err())
	}()
}

// close closes the groups of a session that has ended. It returns errStuck if a lane is still in use
// after timeout.
func (s *session) close(timeout time.Duration) error {
	// If all ranks left in good order, a restarted one would be told that the job has finished.
	s.groups[0].Abort(context.Cause(s.ctx))
	for _, g := range s.groups {
		_ = g.Close() // it only repeats the failure
	}

	// Close has interrupted all collectives, so only a computation can still hold a lane.
	expired := time.After(timeout)
	for range s.groups[1:] {
		select {
		case <-s.free:
		case <-expired:
			return errStuck
		}
	}
	return nil
}
