package membership

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// TestApplicantOutlastsRecovery checks that an applicant gives up on a silent host only once the members have
// stopped forming new groups.
func TestApplicantOutlastsRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := applicant{Node: &Node{
			session: &session{sys: operatingSystem{}},
			family:  &family{log: slog.New(slog.DiscardHandler)},
			ttl:     10 * time.Second,
		}}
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
