package main

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/doctor"
)

func TestDoctorProgressNamesStepAfterPath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		p := startDoctorProgress(&out)

		defer p.begin("wait")()
		p.show(doctor.Position{Path: "gpu", Paths: 1})
		p.show(doctor.Position{})
		<-time.After(15 * time.Second) // another rank hangs
		p.stop()

		assert.Equal(t, `[                    ]   0%  path 1 of 1: gpu
ringo: after 10s, trying to wait
`, out.String())
	})
}

func TestDoctorProgressWithoutTerminal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		p := startDoctorProgress(&out)

		endWait := p.begin("wait")
		endJoin := p.begin("join")
		<-time.After(5 * time.Second)
		endJoin()
		<-time.After(10 * time.Second)
		endWait()
		<-time.After(time.Minute) // as on a rank other than 0

		p.show(doctor.Position{Path: "gpu", Index: 1, Paths: 2})
		p.show(doctor.Position{Path: "gpu", Index: 1, Paths: 2, Done: 0.5})
		<-time.After(15 * time.Second) // the path hangs
		p.stop()
		<-time.After(time.Minute)

		assert.Equal(t, `ringo: after 2s, trying to join
ringo: after 12s, trying to wait
[##########          ]  50%  path 2 of 2: gpu
[###############     ]  75%  path 2 of 2: gpu
`, out.String())
	})
}
