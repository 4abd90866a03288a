package membership

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
)

// recordOf returns a record with the given numbers of hosts and of consecutive ranks on each.
func recordOf(hosts, perHost int) *Record {
	r := new(Record)
	for rank := range hosts * perHost {
		r.Members = append(r.Members, Member{Slot: rank, Host: fmt.Sprint("host", rank/perHost)})
	}
	return r
}

// drop returns the result of Locate if the links for which isBroken holds in either direction are broken.
func drop(r *Record, isBroken func(a, b int) bool) []int {
	tested := r.linksToTest()
	broken := slices.DeleteFunc(slices.Clone(tested), func(l link) bool { return !isBroken(l[0], l[1]) && !isBroken(l[1], l[0]) })
	return r.ranksToDrop(tested, broken)
}

func ranksFrom(first, end int) []int {
	var ranks []int
	for rank := first; rank < end; rank++ {
		ranks = append(ranks, rank)
	}
	return ranks
}

func TestLargeJobTestsFewLinks(t *testing.T) {
	assert.Len(t, recordOf(128, 8).linksToTest(), 10_240)
	assert.Len(t, recordOf(1024, 1).linksToTest(), 9728)
	assert.Len(t, recordOf(1, 1024).linksToTest(), 9728)
}

func TestRanksToDropInLargeJob(t *testing.T) {
	const perHost = 8
	host := func(rank int) int { return rank / perHost }
	tests := []struct {
		name     string
		suspect  []int
		isBroken func(a, b int) bool
		want     []int
	}{
		{"rank", []int{3, 500}, func(a, _ int) bool { return a == 500 }, []int{500}},
		{"NIC of a rank", []int{3, 500}, func(a, b int) bool { return a == 3 && host(b) != 0 }, []int{3}},
		{"host", []int{3, 500}, func(a, b int) bool { return host(a) == 0 && host(b) != 0 }, ranksFrom(0, 8)},
		{"rack", []int{3, 500}, func(a, b int) bool { return a < 256 && b >= 256 }, ranksFrom(0, 256)},
		{"halves", []int{3, 600}, func(a, b int) bool { return a < 512 && b >= 512 }, ranksFrom(512, 1024)},
		{"two hosts that are not neighbors", []int{3, 42}, func(a, b int) bool { return host(a) == 0 && host(b) == 5 }, ranksFrom(40, 48)},
		{"link that is not usually tested", []int{42, 3}, func(a, b int) bool { return a == 3 && b == 42 }, []int{42}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			r := recordOf(128, perHost)
			r.SuspectLink = test.suspect
			assert.Equal(t, test.want, drop(r, test.isBroken))
		})
	}
}

// Each rank of the smaller host tests several of the larger one, which must not make them look worse one by one.
func TestCutBetweenUnevenHosts(t *testing.T) {
	r := recordOf(3, 8)
	r.Members[8].Host = "host2"
	isBroken := func(a, b int) bool { return r.Members[a].Host == "host1" && r.Members[b].Host == "host2" }
	assert.Equal(t, ranksFrom(9, 16), drop(r, isBroken))
}

func TestNewRanksYield(t *testing.T) {
	r := recordOf(5, 1)
	for rank := range 3 {
		r.Members[rank].New = true
	}
	assert.Equal(t, []int{0, 1, 2}, drop(r, func(a, b int) bool { return a < 3 && b == 4 }))
}

func TestNetworksYieldBeforeRanks(t *testing.T) {
	// The job has two networks, so the first one stands in for all others.
	const second NetworkSet = 1 << 1
	const first = AllNetworks &^ second

	tests := []struct {
		name        string
		faults      []LinkFault
		wantDropped []int
		wantAvoided NetworkSet
	}{
		{
			name:        "first network of a host",
			faults:      []LinkFault{{link{0, 2}, first}, {link{1, 2}, first}},
			wantAvoided: first,
		},
		{
			name:        "second network of all hosts",
			faults:      []LinkFault{{link{0, 1}, second}, {link{0, 2}, second}, {link{1, 2}, second}},
			wantAvoided: second,
		},
		{
			name:        "both networks of a host",
			faults:      []LinkFault{{link{0, 2}, AllNetworks}, {link{1, 2}, AllNetworks}},
			wantDropped: []int{2},
		},
		{
			name:        "first network of all hosts, and second network of one",
			faults:      []LinkFault{{link{0, 1}, AllNetworks}, {link{0, 2}, AllNetworks}, {link{1, 2}, first}},
			wantDropped: []int{0},
			wantAvoided: first,
		},
		{
			name:        "another network on each of two links",
			faults:      []LinkFault{{link{0, 1}, first}, {link{1, 2}, second}},
			wantDropped: []int{1},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			d := recordOf(3, 1).diagnoseLinks(test.faults)
			assert.Equal(t, test.wantDropped, d.Dropped)
			assert.Equal(t, test.wantAvoided, d.Avoided)
		})
	}
}

// A slow link needs many more rounds than a broken one is given, and passes because each of them shows progress.
func TestSlowLinkPasses(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		var members sync.WaitGroup
		for _, gen := range j.gens {
			rounds := 0
			test := func(ctx context.Context) (LinkReport, error) {
				<-ctx.Done()
				rounds++

				report := LinkReport{Progress: rounds}
				if rounds < 3*minRounds {
					report.Faults = []LinkFault{{link{0, 2}, AllNetworks}}
				}
				return report, nil
			}

			members.Go(func() {
				d, err := gen.Locate(t.Context(), test)
				assert.NoError(t, err)
				assert.Zero(t, d)
			})
		}
		members.Wait()
	})
}

func TestVoteRequestsLinkTest(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		vote := &Vote{Exclude: []int{0}, SuspectLink: []int{1, 2}}
		j.nodes[0].Close()

		for _, gen := range next(t, vote, j.nodes[1:]...) {
			assert.Equal(t, []int{0, 1}, gen.SuspectLink)
		}
	})
}
