package nccltests

// A script may run several tests into one log, or one test once for each size. Ringo compares with one test, so it
// chooses a run, adds the runs that continue it, and names the others.

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/report/plural"
	"github.com/ringo-ccl/ringo/reduce"
)

// A result is what one run has measured for one type.
type result struct {
	Log
	shape         shape
	hasOtherTypes bool
	err           error // why the run cannot be compared
}

// A shape is what the columns of a row tell about its test.
type shape struct {
	sums, hasRoot bool
	isOneBlock    bool // the count is that of the whole message, and not of a block per rank
}

// resultOf returns the sums of float32 in a run, or else those of its first type. named is the test in the file's name.
func resultOf(r *run, named bench.Operation) result {
	typ := r.rows[0].typ
	if slices.ContainsFunc(r.rows, func(x row) bool { return x.typ == reduce.Float32 }) {
		typ = reduce.Float32
	}
	all := len(r.rows)
	rows := slices.DeleteFunc(r.rows, func(x row) bool { return x.typ != typ })
	largest := slices.MaxFunc(rows, func(a, b row) int { return cmp.Compare(a.Bytes, b.Bytes) })

	res := result{Log: r.log, shape: largest.shape}
	res.Type = typ.String()
	res.hasOtherTypes = len(rows) < all
	res.Hosts = len(r.hosts)
	for _, x := range rows {
		res.Points = append(res.Points, x.Point)
	}

	if res.Operation == "" {
		res.Operation, res.err = largest.guessOperation(named, res.Ranks)
	}
	res.err = cmp.Or(r.check(), res.err)
	if res.err == nil {
		res.err = CheckOperation(res.Operation)
	}
	return res
}

// guessOperation returns the test of a run that does not announce it, from the file's name or else from a row.
func (r row) guessOperation(named bench.Operation, ranks int) (bench.Operation, error) {
	// sendrecv_perf prints the columns of all_reduce_perf, but its two bandwidths are equal for any number of ranks.
	const significant = 0.1 // GB/s; the bandwidths have two decimals
	isSendRecv := ranks > 2 && r.algBW >= significant && r.algBW == r.BusBW
	fitsAllReduce := r.shape == shape{sums: true, isOneBlock: true} && !isSendRecv

	switch {
	case named == "" && fitsAllReduce:
		return bench.AllReduce, nil
	case named == "":
		return "", errors.New("the log does not say which test it is; name the file after the program, as in all_gather_perf.log")
	}

	var fits bool
	switch named {
	case bench.AllReduce:
		fits = fitsAllReduce
	case "reduce":
		fits = r.shape.sums && r.shape.hasRoot
	case "reducescatter":
		fits = r.shape.sums && !r.shape.hasRoot && (!fitsAllReduce || ranks == 1)
	case "allgather", "alltoall":
		fits = !r.shape.sums && !r.shape.hasRoot
	case "broadcast", "gather", "scatter":
		fits = !r.shape.sums
	default:
		fits = true
	}
	if !fits {
		return "", fmt.Errorf("the file's name says %s, but its columns are those of another test; name the file after the program", named)
	}
	return named, nil
}

// combine returns the test in the file's name, or else the first one that can be compared.
func combine(runs []*run, named bench.Operation) (*Log, error) {
	results := make([]result, len(runs))
	for i, r := range runs {
		results[i] = resultOf(r, named)
	}

	first := slices.IndexFunc(results, func(r result) bool { return r.err == nil && r.Operation == named })
	if first < 0 {
		first = slices.IndexFunc(results, func(r result) bool { return r.err == nil })
	}
	if first < 0 {
		return nil, results[0].err
	}

	chosen := results[first]
	inFloat32 := chosen
	inFloat32.Type = reduce.Float32.String()
	if i := slices.IndexFunc(results, func(r result) bool { return r.continues(inFloat32) }); i >= 0 {
		chosen = results[i]
	}

	log := chosen.Log
	log.Points = nil
	for _, r := range results {
		if !r.continues(chosen) {
			log.omit(r.describe())
			continue
		}
		log.Points = append(log.Points, r.Points...)
		log.Failed = log.Failed || r.Failed
		if r.hasOtherTypes {
			log.omit(otherRows)
		}
	}

	measured := len(log.Points)
	slices.SortStableFunc(log.Points, func(a, b Point) int { return cmp.Compare(a.Bytes, b.Bytes) })
	log.Points = slices.CompactFunc(log.Points, func(a, b Point) bool { return a.Bytes == b.Bytes })
	if len(log.Points) < measured {
		log.omit("all but the first result for each size")
	}
	return &log, nil
}

// continues reports whether r is from the same test on the same ranks as other.
func (r result) continues(other result) bool {
	sameTest := r.err == nil && r.Operation == other.Operation && r.shape == other.shape && r.Type == other.Type
	return sameTest && r.Ranks == other.Ranks && r.Hosts == other.Hosts
}

func (r result) describe() string {
	text := fmt.Sprintf("%s of %s", cmp.Or(r.Operation, "another test"), r.Type)
	if r.Ranks > 0 {
		text += fmt.Sprintf(" with %s on %s", plural.Count(r.Ranks, "rank"), plural.Count(r.Hosts, "host"))
	}
	return text
}

const otherRows = "rows with other types or operators"

// omit adds to l.Omitted, whose length it limits.
func (l *Log) omit(what string) {
	const maxOmitted = 10
	if len(l.Omitted) == maxOmitted {
		what = "more"
	}
	if len(l.Omitted) <= maxOmitted && !slices.Contains(l.Omitted, what) {
		l.Omitted = append(l.Omitted, what)
	}
}
