package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"github.com/ringo-ccl/ringo/allreduce"
)

const maxSteps = 10_000

func (s *server) handleHealth(w http.ResponseWriter, _ *http.Request) {
	if _, err := s.healthySession(); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}

func (s *server) healthySession() (*session, error) {
	session := s.current.Load()
	if session == nil {
		return nil, errors.New("the ranks are still connecting")
	}
	return session, context.Cause(session.ctx)
}

func (s *server) handleGenerate(w http.ResponseWriter, r *http.Request) {
	seed, seedErr := strconv.ParseUint(r.FormValue("seed"), 10, 32)
	steps, stepsErr := strconv.Atoi(r.FormValue("steps"))
	if seedErr != nil || stepsErr != nil || steps < 1 || steps > maxSteps {
		http.Error(w, fmt.Sprintf("want a seed of 0 or more, and 1 to %d steps", maxSteps), http.StatusBadRequest)
		return
	}

	tokens, err := s.answer(r.Context(), request{Seed: int64(seed), Steps: steps})
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	_ = json.NewEncoder(w).Encode(tokens) // it fails only if the client has gone
}

// answer runs req on all ranks. ctx is done when the client disconnects.
func (s *server) answer(ctx context.Context, req request) ([]int64, error) {
	session, err := s.healthySession()
	if err != nil {
		return nil, err
	}

	var lane *allreduce.Group
	select {
	case lane = <-session.free:
		defer func() { session.free <- lane }()
	case <-session.ctx.Done():
		return nil, context.Cause(session.ctx)
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	callCtx, cancel := s.callContext(ctx)
	defer cancel()
	if err := allreduce.Broadcast(callCtx, lane, []request{req}, 0); err != nil {
		return nil, err
	}

	tokens, err := s.generate(ctx, lane, req)
	if err != nil {
		return nil, err
	}
	return tokens, ctx.Err() // after a cancellation, some tokens may be missing
}
