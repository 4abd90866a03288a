package policy

import (
	"cmp"
	"math"
	"slices"
	"sort"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

var slurm = Definition{
	Name:        "slurm",
	Description: "multifactor priority with fair share, and backfill with reservations based on time limits",
	Source:      "Slurm's priority/multifactor, sched/backfill and topology/tree plugins; one partition and one account",
	Options: []Option{
		{"age", "1000", "weight of the time spent queued (PriorityWeightAge)"},
		{"fairshare", "10000", "weight of the user's Fair Tree rank (PriorityWeightFairshare)"},
		{"size", "0", "weight of the job's fraction of the cluster (PriorityWeightJobSize)"},
		{"maxage", "168h", "time in the queue at which the age factor reaches 1 (PriorityMaxAge)"},
		{"halflife", "168h", "half-life of past GPU usage (PriorityDecayHalfLife)"},
		{"period", "5m", "interval between fair-share updates (PriorityCalcPeriod); 0 means every pass"},
		{"shares", "", "shares by user, such as alice:3/bob:1; unlisted users have 1"},
		{"interval", "30s", "minimum time between backfill passes (bf_interval); may be 0"},
		{"depth", "500", "queued jobs that a backfill pass considers (bf_max_job_test); 0 disables backfill"},
		{"window", "0", "how far ahead reservations may start (bf_window); 0 means no limit"},
		{"limit", "8760h", "run time that backfill assumes for jobs without a time limit"},
		{"switchwait", "5m", "longest wait of a job for its number of leaf switches (max_switch_wait); may be 0"},
	},
	New: newSlurm,
}

func newSlurm(s *Setup) sim.Scheduler {
	m := &multifactor{
		ageWeight:   s.Number("age"),
		shareWeight: s.Number("fairshare"),
		sizeWeight:  s.Number("size"),
		maxAge:      s.Duration("maxage"),
		halfLife:    s.Duration("halflife"),
		period:      s.optionalDuration("period"),
		shares:      s.userWeights("shares"),
		users:       map[string]*association{},
	}
	m.byPriority = ranked("multifactor priority", m.key)

	b := &backfiller{
		interval:      s.optionalDuration("interval"),
		depth:         int(s.Number("depth")),
		window:        s.optionalDuration("window"),
		defaultLimit:  s.Duration("limit"),
		maxSwitchWait: s.optionalDuration("switchwait"),
	}
	if b.window == 0 {
		b.window = sim.Never
	}

	p := &Policy{
		Order:     Order{Name: m.byPriority.Name, Sort: m.sort},
		Placement: topologyTree,
		Launch:    Launch{Name: "backfill with reservations"},
		// The name tells hintPlacer.crowdsOut that the policy does not preempt.
		Preemption: Preemption{Name: NoPreemption.Name, Run: b.run},
		// slurmctld looks for batch jobs to start once a second, so it sees close events together.
		Trigger: Trigger{Name: "on change, at whole seconds", Due: Rounds(time.Second).Due, Next: m.wakeup},
	}

	m.backlog = &p.backlog
	return p.parking(steadyOrder{key: m.key, compare: bySubmission, group: slurmGroup, unparked: m.unparked})
}

// slurmGroup implements steadyOrder.group. Among jobs of the same user, priority and size, the oldest always
// comes first. The other fields let the backfill loop end early.
func slurmGroup(j *sim.JobState) jobGroup {
	return jobGroup{
		user:            j.User,
		priority:        j.Priority,
		limitsSwitches:  j.Switches != 0,
		hasDefaultLimit: j.Limit <= 0 && j.RunTime() == 0,
	}
}

// multifactor computes a job's priority as a weighted sum of factors from 0 to 1, plus
// [sim.Job.Priority]. See https://slurm.schedmd.com/priority_multifactor.html.
//
// The fair-share factor depends on the user's past GPU usage, which decays exponentially. Usage is
// brought up to date in every pass, but the factors follow it only at multiples of period.
type multifactor struct {
	ageWeight, shareWeight, sizeWeight float64
	maxAge, halfLife, period           sim.Time
	shares                             map[string]float64
	byPriority                         Order
	backlog                            *backlog

	users        map[string]*association
	jobs         []chargedJob     // jobs of the previous pass
	requeued     jobMap[sim.Time] // GPU time of the jobs that are queued again, all of which is charged
	chargedUntil sim.Time         // time up to which usage is charged
	nextUpdate   sim.Time         // time from which the fair-share factors are stale

	current, previous priorities // of the latest two passes
}

// priorities holds what the priorities of jobs depend on in one pass.
type priorities struct {
	now       sim.Time
	gpus      int                // of the cluster
	fairShare map[string]float64 // factor in (0, 1] by user; rankUsers replaces the map
	admitted  int                // number of jobs admitted so far
}

// association is a user's fair-share state.
type association struct {
	usage         float64 // decayed GPU seconds per share
	usageAtUpdate float64 // usage at the latest fair-share update
}

// chargedJob records how much of a job's GPU time is included in its user's usage.
type chargedJob struct {
	*sim.JobState
	charged sim.Time
}

// sort updates the usage and the fair-share factors, and sorts jobs by descending priority.
func (m *multifactor) sort(v *sim.View, jobs []*sim.JobState) []Claim {
	// An update may have been due between two passes. It must see the usage as of that time.
	updateDue := v.Now() >= m.nextUpdate
	if updateDue {
		updateTime := v.Now().Truncate(m.period) // now, if the period is 0
		m.charge(updateTime)
		m.nextUpdate = updateTime + m.period
		for _, u := range m.users {
			u.usageAtUpdate = u.usage
		}
	}
	m.charge(v.Now())

	// Replace m.jobs only after charging them, since they include the jobs that have ended meanwhile.
	m.jobs = m.jobs[:0]
	hasNewUser := false
	for _, j := range jobs {
		m.jobs = append(m.jobs, chargedJob{JobState: j, charged: j.GPUTime()})
		if j.Waiting() && j.GPUTime() > 0 {
			m.requeued.put(j, j.GPUTime())
		}
		if m.users[j.User] == nil {
			m.users[j.User] = &association{}
			hasNewUser = true
		}
	}

	m.previous = m.current
	m.current.now = v.Now()
	m.current.gpus = v.Cluster().GPUs()
	m.current.admitted = m.backlog.count
	if updateDue || hasNewUser { // a new user changes the ranks of the others
		m.rankUsers()
	}
	return m.byPriority.Sort(v, jobs)
}

// wakeup requests a pass at the next fair-share update if that can reorder the queue.
func (m *multifactor) wakeup(v *sim.View, _ func(*sim.JobState) bool) sim.Time {
	periodicFairShare := m.shareWeight != 0 && m.period != 0
	competing := len(m.users) >= 2 && len(v.Waiting()) >= 2
	if periodicFairShare && competing {
		return m.nextUpdate
	}
	return sim.Never
}

// key is the sortKey of the current pass. The highest priority comes first.
func (m *multifactor) key(_ *sim.View, j *sim.JobState) float64 { return -m.priority(&m.current, j) }

// unparked adds j to m.jobs, where sort would have found it if it had not been parked. The order of m.jobs
// determines how usage is rounded, which must not depend on parking.
func (m *multifactor) unparked(_ sim.Time, j *sim.JobState) {
	if slices.ContainsFunc(m.jobs, func(other chargedJob) bool { return other.JobState == j }) {
		return // parked in this pass
	}

	// The jobs are in the order of the previous pass, followed by the new ones.
	priority := m.priority(&m.previous, j)
	i := sort.Search(len(m.jobs), func(i int) bool {
		other := m.jobs[i].JobState
		if isNew := m.backlog.admitted.get(other) >= m.previous.admitted; isNew {
			return true
		}
		return cmp.Or(cmp.Compare(m.priority(&m.previous, other), priority), bySubmission(j, other)) < 0
	})
	m.jobs = slices.Insert(m.jobs, i, chargedJob{JobState: j, charged: m.requeued.get(j)})
}

func (m *multifactor) priority(pass *priorities, j *sim.JobState) float64 {
	age := min(1, float64(pass.now-j.Submit)/float64(m.maxAge))
	fairShare := pass.fairShare[j.User]
	size := float64(j.GPUs) / float64(pass.gpus)
	return j.Priority + m.ageWeight*age + m.shareWeight*fairShare + m.sizeWeight*size
}

// charge decays all usage and adds the GPU time consumed between m.chargedUntil and until.
func (m *multifactor) charge(until sim.Time) {
	elapsed := until - m.chargedUntil
	decay := math.Exp(-m.decayExponent(elapsed))
	for _, u := range m.users {
		u.usage *= decay
	}

	for i := range m.jobs {
		// Jobs start only in a pass, so a job that has run did so from m.chargedUntil on. Its
		// GPUTime is that of the present, which may be later than until.
		j := &m.jobs[i]
		uncharged := (j.GPUTime() - j.charged) / sim.Time(j.GPUs)
		ran := min(elapsed, uncharged)
		if ran <= 0 {
			continue
		}
		j.charged += ran * sim.Time(j.GPUs)

		seconds := m.decayedSeconds(ran, elapsed-ran)
		shares := cmp.Or(m.shares[j.User], 1)
		m.users[j.User].usage += seconds * float64(j.GPUs) / shares
	}
	m.chargedUntil = until
}

// decayExponent returns k*t, where k = ln(2)/halfLife. In time t, usage decays by exp(-k*t).
func (m *multifactor) decayExponent(t sim.Time) float64 {
	return math.Ln2 * float64(t) / float64(m.halfLife)
}

// decayedSeconds returns what is left of the usage of one GPU that was busy for ran and stopped some
// time ago. Usage decays while it accrues, so this is the integral of exp(-k*age) over the run:
//
//	exp(-k*ago) * (1 - exp(-k*ran)) / k
func (m *multifactor) decayedSeconds(ran, ago sim.Time) float64 {
	decaySince := math.Exp(-m.decayExponent(ago))
	accrued := -math.Expm1(-m.decayExponent(ran))
	return decaySince * accrued / m.decayExponent(time.Second)
}

// rankUsers sets each user's factor to the fraction of users with at least as much usage per share.
// This is the Fair Tree algorithm for users of one account.
func (m *multifactor) rankUsers() {
	var usages []float64
	for _, u := range m.users {
		usages = append(usages, u.usageAtUpdate)
	}
	slices.Sort(usages)

	m.current.fairShare = make(map[string]float64, len(m.users))
	for name, u := range m.users {
		lighterUsers, _ := slices.BinarySearch(usages, u.usageAtUpdate)
		m.current.fairShare[name] = 1 - float64(lighterUsers)/float64(len(usages))
	}
}
