package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
)

const maxSteps = 10_000

// handleHealth describes the group. It returns status 200 even during a recovery, which only delays requests.
func (s *server) handleHealth(w http.ResponseWriter, _ *http.Request) {
	g := s.group.Load()
	if err := g.Err(); err != nil {
		fmt.Fprintln(w, "recovering from:", err)
		return
	}
	fmt.Fprintln(w, "serving with", g.Size(), "ranks")
}

func (s *server) handleGenerate(w http.ResponseWriter, r *http.Request) {
	seed, seedErr := strconv.ParseUint(r.FormValue("seed"), 10, 32)
	steps, stepsErr := strconv.Atoi(r.FormValue("steps"))
	if seedErr != nil || stepsErr != nil || steps < 1 || steps > maxSteps {
		http.Error(w, fmt.Sprintf("want a seed of 0 or more, and 1 to %d steps", maxSteps), http.StatusBadRequest)
		return
	}

	ctx := r.Context()
	req := &request{ctx: ctx, steps: steps, state: initialState(int64(seed)), done: make(chan struct{})}
	select {
	case s.batch.arrivals <- req:
	case <-ctx.Done():
		return
	}

	select {
	case <-req.done:
		_ = json.NewEncoder(w).Encode(req.tokens) // it fails only if the client has gone
	case <-ctx.Done():
	}
}
