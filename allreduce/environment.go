package allreduce

import (
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/env"
	"github.com/ringo-ccl/ringo/internal/tuner"
	"github.com/ringo-ccl/ringo/placement"
)

// warnOfUnknown warns of misspelled variables, once for a process.
var warnOfUnknown sync.Once

// fromVariables fills in what the program leaves to the user of a launcher.
func (c *Config) fromVariables() (err error) {
	if c.Logger == nil {
		if c.Logger, err = env.Logger(slog.Default()); err != nil {
			return fmt.Errorf("%w: environment: %w", ErrInvalid, err)
		}
	}
	for _, v := range []struct {
		name string
		to   *time.Duration
	}{{"RINGO_JOIN_TIMEOUT", &c.JoinTimeout}, {"RINGO_OP_TIMEOUT", &c.OpTimeout}, {"RINGO_PEER_TIMEOUT", &c.PeerTimeout}} {
		if *v.to != 0 {
			continue
		}
		if *v.to, err = env.Duration(v.name); err != nil {
			return fmt.Errorf("%w: environment: %w", ErrInvalid, err)
		}
	}
	if text := os.Getenv("RINGO_HINT"); text != "" && c.Hint == nil { // all ranks look for the labels that it names
		if c.Hint, err = placement.ParseHint([]byte(text)); err != nil && c.Rank == 0 { // it is advice: the job can do without
			c.Logger.Warn("environment: RINGO_HINT is no hint", "cause", err)
		}
	}
	if file := os.Getenv("RINGO_PROFILE"); file != "" && c.Profile == nil && c.Rank == 0 {
		text, err := os.ReadFile(file)
		if err == nil {
			c.Profile, err = tuner.Parse(text)
		}
		if err != nil {
			return fmt.Errorf("%w: environment: RINGO_PROFILE=%s: %w", ErrInvalid, file, err)
		}
	}
	if c.Rank == 0 {
		warnOfUnknown.Do(func() {
			for _, complaint := range env.Unknown(os.Environ()) {
				c.Logger.Warn("environment: " + complaint)
			}
		})
	}
	return nil
}
