package bootstrap

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/transport"
)

// An unsupportedError reports that no transport connects the ranks because a rank's operating system
// or hardware supports none that would.
type unsupportedError struct {
	launchRank int
	causes     []string
}

func (e *unsupportedError) Error() string {
	return fmt.Sprintf("%v: no transport connects all ranks: they do not all share memory, and rank %d has no network transport (%s)",
		transport.ErrNotSupported, e.launchRank, strings.Join(e.causes, "; "))
}

// Unwrap includes ErrConfigMismatch, like the error for any other lack of a common transport. That
// tells recovery that every rank has the same error, and that another attempt cannot succeed.
func (e *unsupportedError) Unwrap() []error {
	return []error{transport.ErrNotSupported, errs.ErrConfigMismatch}
}

// checkNetworkSupport returns an unsupportedError for the first rank that lacks support for all the
// network transports that it tried. Call it only if no transport connects all ranks.
func checkNetworkSupport(members []member) error {
	for rank := range members {
		if !members[rank].lacksNetworkSupport() {
			continue
		}
		err := &unsupportedError{launchRank: members[rank].LaunchRank}
		for _, f := range members[rank].Unavailable {
			err.causes = append(err.causes, f.Cause)
		}
		return err
	}
	return nil
}

// lacksNetworkSupport reports whether the rank opened only shared-memory transports, and the others
// that it tried are absent from its host rather than broken.
func (m *member) lacksNetworkSupport() bool {
	broken := slices.ContainsFunc(m.Unavailable, func(f openFailure) bool { return !f.Absent })
	return !m.hasNetworkTransport() && !broken && len(m.Unavailable) > 0
}
