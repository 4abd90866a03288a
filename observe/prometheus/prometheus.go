// Package ringoprom exports Ringo's events as Prometheus metrics:
//
//	g, err := allreduce.Join(ctx, allreduce.Config{Observer: ringoprom.Default()})
//
// The program serves them like its other metrics, with promhttp.Handler. All metrics have the labels group,
// rank and host, where rank is the launch rank; docs/guides/observability.md lists them. alerts.yml in this
// directory has alerting rules.
package ringoprom

import (
	"context"
	"slices"
	"strconv"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ringo-ccl/ringo/observe"
)

// Metrics is an [observe.Observer] and a [prometheus.Collector]. It is safe for concurrent use, and one
// can serve all groups of a process.
type Metrics struct {
	duration              *prometheus.HistogramVec
	bytes, errors, aborts *prometheus.CounterVec
	size, blocked         *prometheus.GaugeVec // computed by Collect
	accounts              accounts

	// collecting keeps one Collect from resetting the gauges while another is reading them. It is
	// separate from mu so that a slow scrape does not delay operations.
	collecting sync.Mutex

	mu     sync.Mutex // guards groups and their fields
	groups map[*observe.Group]*group
}

// A group is the state from which the gauges of an open group are computed.
type group struct {
	rank       string         // the launch rank
	collective observe.Time   // start of the running one, or 0
	control    []observe.Time // starts of the running control operations, oldest first
	transfers  int            // incomplete sends, receives and probes
	progress   observe.Time   // when an operation last ended, or transfers last became positive
	accountant observe.Accountant
}

// Default returns the Metrics of Prometheus's default registry, and registers them on first use.
func Default() *Metrics { return defaultMetrics() }

var defaultMetrics = sync.OnceValue(func() *Metrics {
	m := New()
	prometheus.MustRegister(m)
	return m
})

// New returns Metrics that the caller must register.
func New() *Metrics {
	perGroup := []string{"group", "rank", "host"}
	perMember := []string{"group", "rank", "host", "group_rank", "subgroup"}
	perOperation := []string{"group", "rank", "host", "operation"}

	counter := func(name, help string, labels []string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	gauge := func(name, help string, labels []string) *prometheus.GaugeVec {
		return prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: name, Help: help}, labels)
	}

	return &Metrics{
		duration: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "ringo_operation_duration_seconds",
			Help:    "Duration of successful operations, including the wait for peers.",
			Buckets: prometheus.ExponentialBuckets(1e-6, 4, 14), // 1 µs to 67 s
		}, perOperation),
		bytes:  counter("ringo_operation_bytes_total", "Size of the larger buffer of successful operations.", perOperation),
		errors: counter("ringo_operation_errors_total", "Number of failed operations.", perOperation),
		aborts: counter("ringo_group_aborts_total", "Number of aborted groups.", perGroup),
		size:   gauge("ringo_group_size", "Number of ranks in an open group.", perMember),
		blocked: gauge("ringo_blocked_seconds",
			"Age of the running collective or control operation, or time without progress of pending sends and receives.", perGroup),
		groups:   map[*observe.Group]*group{},
		accounts: accounts{open: map[observe.Accountant]*process{}},
	}
}

// WantsSpans returns false.
func (*Metrics) WantsSpans() bool { return false }

// Observe updates the metrics.
func (m *Metrics) Observe(_ context.Context, e observe.Event) {
	m.mu.Lock()
	defer m.mu.Unlock()

	g := m.groups[e.Group] // nil only for GroupOpened, which is a group's first event
	name := e.Group.Name
	host := e.Group.Host
	o := &e.Operation

	switch e.Kind {
	case observe.GroupOpened:
		g = &group{rank: strconv.Itoa(e.Group.LaunchRank)}
		g.accountant = e.Accountant
		m.groups[e.Group] = g
		m.accounts.add(e.Accountant, e.Group)
		m.aborts.WithLabelValues(name, g.rank, host) // starts at 0, so that increase() sees the first abort
	case observe.GroupAborted:
		m.aborts.WithLabelValues(name, g.rank, host).Inc()
	case observe.GroupClosed:
		delete(m.groups, e.Group)
		m.accounts.remove(g.accountant)
	case observe.OperationStarted, observe.ControlStarted:
		g.start(o)
	case observe.OperationEnded, observe.ControlEnded:
		g.end(o)
		switch {
		case e.Err != nil:
			m.errors.WithLabelValues(name, g.rank, host, o.Name).Inc()
		case !o.Withdrawn:
			m.duration.WithLabelValues(name, g.rank, host, o.Name).Observe(o.Duration().Seconds())
			m.bytes.WithLabelValues(name, g.rank, host, o.Name).Add(float64(o.Bytes))
		}
	}
}

func (g *group) start(o *observe.Operation) {
	switch {
	case o.Control:
		g.control = append(g.control, o.Start)
		return
	case !o.IsP2P():
		g.collective = o.Start
		return
	}

	g.transfers++
	if g.transfers == 1 {
		g.progress = o.Start
	}
}

func (g *group) end(o *observe.Operation) {
	g.progress = o.End
	switch {
	case o.Control:
		g.control = slices.DeleteFunc(g.control, func(start observe.Time) bool { return start == o.Start })
	case o.IsP2P():
		g.transfers--
	default:
		g.collective = 0
	}
}

func (g *group) blockedSeconds() float64 {
	switch {
	case len(g.control) > 0:
		return observe.Now().Sub(g.control[0]).Seconds()
	case g.collective != 0:
		return observe.Now().Sub(g.collective).Seconds()
	case g.transfers > 0:
		return observe.Now().Sub(g.progress).Seconds()
	}
	return 0
}

func (m *Metrics) collectors() []prometheus.Collector {
	return []prometheus.Collector{m.duration, m.bytes, m.errors, m.aborts, m.size, m.blocked, &m.accounts}
}

// Describe implements [prometheus.Collector].
func (m *Metrics) Describe(out chan<- *prometheus.Desc) {
	for _, c := range m.collectors() {
		c.Describe(out)
	}
}

// Collect implements [prometheus.Collector].
func (m *Metrics) Collect(out chan<- prometheus.Metric) {
	m.collecting.Lock()
	defer m.collecting.Unlock()

	m.setGauges()
	for _, c := range m.collectors() {
		c.Collect(out)
	}
}

// setGauges takes the maximum over the groups that have the same labels, as a group and its successor do.
func (m *Metrics) setGauges() {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.size.Reset()
	m.blocked.Reset()

	size := map[[5]string]float64{}
	blocked := map[[3]string]float64{}
	for id, g := range m.groups {
		member := [5]string{id.Name, g.rank, id.Host, strconv.Itoa(id.Rank), strconv.FormatBool(id.Subgroup)}
		size[member] = max(size[member], float64(id.Size))
		m.size.WithLabelValues(member[:]...).Set(size[member])

		labels := [3]string{id.Name, g.rank, id.Host}
		blocked[labels] = max(blocked[labels], g.blockedSeconds())
		m.blocked.WithLabelValues(labels[:]...).Set(blocked[labels])
	}
}
