package membership

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/net/auth"
)

func newTestApplicant() *applicant {
	return &applicant{Node: &Node{
		session: &session{sys: operatingSystem{}},
		family:  &family{log: slog.New(slog.DiscardHandler)},
		ttl:     10 * time.Second,
	}}
}

func TestApplicantReportsRejectionDuringRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newTestApplicant()
		assert.NoError(t, a.noteUnreachable(&Record{ID: 1}, auth.ErrToken))

		<-time.After(a.ttl / 2)
		assert.ErrorIs(t, a.noteUnreachable(&Record{ID: 2}, auth.ErrToken), auth.ErrToken)
	})
}

// TestApplicantOutlastsRecovery checks that an applicant gives up on a silent host only once the members have
// stopped forming new groups.
func TestApplicantOutlastsRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newTestApplicant()
		silent := errors.New("no response")

		var r Record
		for range 3 {
			r.ID++
			assert.NoError(t, a.noteUnreachable(&r, silent))
			<-time.After(2 * a.ttl)
			assert.NoError(t, a.noteUnreachable(&r, silent))
		}

		<-time.After(time.Second)
		assert.ErrorIs(t, a.noteUnreachable(&r, silent), silent)
	})
}
