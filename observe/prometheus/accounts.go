package ringoprom

import (
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ringo-ccl/ringo/observe"
)

var (
	timeDesc = prometheus.NewDesc("ringo_time_seconds_total",
		"Time of a process by state (computing, transferring or waiting), over the joined group and its subgroups.",
		[]string{"group", "rank", "host", "state"}, nil)
	waitDesc = prometheus.NewDesc("ringo_wait_seconds_total",
		"Time for which a process has waited directly for the launch rank peer.",
		[]string{"group", "rank", "host", "peer"}, nil)
	stallsDesc = prometheus.NewDesc("ringo_stalls_total",
		"Number of times that a process has waited for another.",
		[]string{"group", "rank", "host"}, nil)
)

// minExportedWait keeps the number of series from growing with the square of the number of ranks.
const minExportedWait = time.Second

// accounts is a [prometheus.Collector] for the accounts of the open groups. It is safe for concurrent use.
type accounts struct {
	mu   sync.Mutex
	open map[observe.Accountant]*process
}

// A process is the owner of an account.
type process struct {
	labels [3]string // the name of the joined group, the launch rank and the host
	groups int       // that are open
}

// add notes that g has been opened. The first group of an accountant is the result of Join.
func (a *accounts) add(accountant observe.Accountant, g *observe.Group) {
	if accountant == nil {
		return
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	if a.open[accountant] == nil {
		a.open[accountant] = &process{labels: [3]string{g.Name, strconv.Itoa(g.LaunchRank), g.Host}}
	}
	a.open[accountant].groups++
}

// remove undoes add.
func (a *accounts) remove(accountant observe.Accountant) {
	if accountant == nil {
		return
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	a.open[accountant].groups--
	if a.open[accountant].groups == 0 {
		delete(a.open, accountant)
	}
}

// Describe implements [prometheus.Collector].
func (*accounts) Describe(out chan<- *prometheus.Desc) {
	out <- timeDesc
	out <- waitDesc
	out <- stallsDesc
}

// Collect implements [prometheus.Collector].
func (a *accounts) Collect(out chan<- prometheus.Metric) {
	for labels, account := range a.latest() {
		send := func(desc *prometheus.Desc, value float64, more ...string) {
			out <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, value, append(labels[:], more...)...)
		}

		total := &account.Total
		send(timeDesc, total.Computing.Seconds(), "computing")
		send(timeDesc, total.Transferring.Seconds(), "transferring")
		send(timeDesc, total.Waiting().Seconds(), "waiting")

		var stalls int64
		for _, w := range total.Waits {
			stalls += w.Count
			if w.LaunchRank != observe.AnyPeer && w.Time >= minExportedWait {
				send(waitDesc, w.Time.Seconds(), strconv.Itoa(w.LaunchRank))
			}
		}
		send(stallsDesc, float64(stalls))
	}
}

// latest returns the accounts by their labels. If a process has joined under one name several times, it
// returns the newest, because a series must be unique.
func (a *accounts) latest() map[[3]string]*observe.Account {
	a.mu.Lock()
	defer a.mu.Unlock()

	latest := map[[3]string]*observe.Account{}
	for accountant, p := range a.open {
		account := accountant.Account()
		if other := latest[p.labels]; other == nil || account.Start > other.Start {
			latest[p.labels] = account
		}
	}
	return latest
}
