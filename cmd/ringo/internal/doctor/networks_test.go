package doctor

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestUnusedNetworks(t *testing.T) {
	// add gives each host an interface. In name and address, # stands for the number of the host.
	add := func(name, address string, properties Interface) func(*Rank) {
		return func(k *Rank) {
			number := strings.NewReplacer("#", fmt.Sprint(k.Rank+1))
			i := properties
			i.Name = number.Replace(name)
			i.Address = netip.MustParsePrefix(number.Replace(address))
			k.Interfaces = append(k.Interfaces, i)
		}
	}
	var plain Interface
	second := add("eth1", "10.1.0.#/24", plain)
	third := add("bond0", "10.2.0.#/24", Interface{Type: "bond"})
	listed := func(k *Rank) {
		k.Environment = []string{"RINGO_NETWORK=eth0,eth1"}
		k.Interfaces[1].Selected = true
	}
	onFirstTwo := func(k *Rank) {
		if k.Rank < 2 {
			second(k)
		}
	}

	type changes []func(*Rank)
	for name, test := range map[string]struct {
		changes changes
		want    string // the suggested value of RINGO_NETWORK
	}{
		"none":             {},
		"second":           {changes{second}, "eth0,eth1"},
		"two more":         {changes{second, third}, "eth0,eth1,bond0"},
		"different names":  {changes{add("ens#", "10.1.0.#/24", plain)}, "eth0,10.1.0.0/24"},
		"dual stack":       {changes{add("eth0", "fd00::#/64", plain), second, add("eth1", "fd01::#/64", plain)}, "eth0,eth1"},
		"listed":           {changes{second, listed}, ""},
		"one more to list": {changes{second, third, listed}, "eth0,eth1,bond0"},
		"not on all hosts": {changes{onFirstTwo}, ""},
		"same subnet":      {changes{add("eth1", "10.0.0.10#/24", plain)}, ""},
		"same address":     {changes{add("docker0", "172.17.0.1/16", plain)}, ""},
		"bridge":           {changes{add("docker0", "172.17.0.#/16", Interface{Type: "bridge"})}, ""},
		"no carrier":       {changes{add("eth1", "10.1.0.#/24", Interface{NoCarrier: true})}, ""},
		"RDMA":             {changes{second, func(k *Rank) { k.Transport = "shm+verbs" }}, ""},
		"one host":         {changes{second, func(k *Rank) { k.Host = "node" }}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			r := &Report{Format: format, WorldSize: 3}
			for rank := range r.WorldSize {
				k := Rank{Rank: rank, Done: true, Transport: "shm+tcp", Network: "eth0 10.0.0.1/24"}
				k.Host = fmt.Sprint("node", rank)
				add("eth0", "10.0.0.#/24", plain)(&k)
				for _, change := range test.changes {
					change(&k)
				}
				r.Ranks = append(r.Ranks, k)
			}
			r, _ = reload(t, r)
			anonymous, err := r.Anonymize()
			require.NoError(t, err)

			isUnused := func(f Finding) bool { return f.Cause == networkUnused }
			assert.Equal(t, test.want != "", slices.ContainsFunc(anonymous.Findings, isUnused))
			got := ""
			if i := slices.IndexFunc(r.Findings, isUnused); i >= 0 {
				_, got, _ = strings.Cut(r.Findings[i].Fix, "RINGO_NETWORK=")
			}
			assert.Equal(t, test.want, got)
		})
	}
}
