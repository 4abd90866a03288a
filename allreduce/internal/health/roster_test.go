package health

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/transport"
)

func TestErrorsOfOtherLayersGetLaunchRanks(t *testing.T) {
	m := &roster{members: []membership.Member{{LaunchRank: 7}, {LaunchRank: 5}, {LaunchRank: 3}}}

	for want, cause := range map[string]error{
		"tcp: send rank 5: peer lost":                   &transport.OpError{Transport: "tcp", Op: "send", Peer: 1, Err: transport.ErrPeerLost},
		"1 of 3 joined; missing 3, 5: context canceled": &rdzv.MissingError{WorldSize: 3, Missing: []int{1, 2}, Err: context.Canceled},
		"3 of 4 joined; missing 1: context canceled":    &rdzv.MissingError{WorldSize: 4, Missing: []int{1}, Err: context.Canceled},
	} {
		err := m.withLaunchRanks(fmt.Errorf("connect: %w", cause))
		assert.EqualError(t, err, "connect: "+want)
		assert.ErrorIs(t, err, cause)
		assert.Equal(t, err, m.withLaunchRanks(err), "translated twice")
	}
}
