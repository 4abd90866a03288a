package bench

import (
	"context"
	"fmt"
	"strings"
	"testing"
)

func TestDevices(t *testing.T) {
	host := func(rank int) string { return strings.Repeat("x", 1000*rank) }
	newFakeWorld(3).run(t, func(g Group) error {
		local := HostDevice()
		local.Rank, local.Host = g.Rank(), host(g.Rank())
		all, err := Devices(context.Background(), g, local)
		for rank, d := range all {
			if d.Rank != rank || d.Host != host(rank) || d.PID == 0 || d.Info == "" || d.Number != -1 {
				t.Errorf("rank %d: unexpected device %+v for rank %d", g.Rank(), d, rank)
			}
		}
		if err == nil && len(all) != map[bool]int{true: 3}[g.Rank() == 0] {
			err = fmt.Errorf("%d devices", len(all))
		}
		return err
	})
}
