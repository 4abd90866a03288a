package observe

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/report/fileversion"
)

// A Record is the recent history of one rank's group, from a [Trace] or the flight recorder.
//
// A Trace times all operations, and so does the flight recorder of a group that has an [Observer]. Otherwise,
// the flight recorder saves time by leaving out some measurements:
//
//   - It times a small collective only from the moment at which the collective has to wait. If it never
//     waits, its Start and End are usually 0. Small means less than 4 KiB, or less than 128 KiB if all ranks
//     are on one host.
//   - It does not time a small send or receive that completes at once in shared memory. Start and End are
//     then 0.
//
// The flight recorder keeps only the spans of messages of at least 4 KiB.
type Record struct {
	Group Group `json:"group"`
	Time  Time  `json:"time"` // when the record was taken
	// Uptime is the age of the process at Time, or 0 if it is unknown. It tells the runs of a job apart.
	Uptime time.Duration `json:"uptime,omitempty"`
	// Operations holds the latest completed operations.
	Operations []Operation `json:"operations,omitempty"`
	Spans      Spans       `json:"spans,omitempty"`
	// SpansDropped is set if spans that ended before the first of Spans may have been discarded.
	SpansDropped bool `json:"spans_dropped,omitempty"`
	// Running holds the incomplete operations, starting with the collective if there is one.
	Running []Operation `json:"running,omitempty"`
	// Control holds the latest control operations. The End of a running one is 0.
	Control []Operation `json:"control,omitempty"`
	// Collectives is the number of collectives started.
	Collectives uint64 `json:"collectives"`
	// Dropped is the Seq of the latest collective whose times were discarded for lack of space.
	Dropped uint64 `json:"dropped,omitempty"`
	Wait    *Wait  `json:"wait,omitempty"`  // nil unless the rank is blocked
	Abort   *Abort `json:"abort,omitempty"` // nil unless the group was aborted
	// Conns is the largest number of connections to a peer at Time, or 0 if all ranks share memory.
	Conns int `json:"conns,omitempty"`
	// PinnedCPU is set if the rank may run on only one of several CPUs.
	PinnedCPU *int `json:"pinned_cpu,omitempty"`
	// CPUWait is the time that the process has waited for a CPU, divided by its CPU time.
	CPUWait float64 `json:"cpu_wait,omitempty"`
	// Account covers all groups of the process since Join, and not only the operations in this record. It may be
	// nil.
	Account *Account `json:"account,omitempty"`
	// Sample is set in the dump of an aborted group, and for the processes that "ringo status" blames.
	Sample *Sample `json:"sample,omitempty"`
}

// Blocking returns the operations for which the program is waiting. If a control operation is running, it
// returns only that. Otherwise, if the program waits for a collective, it returns only the collective.
// Otherwise it returns all sends, receives and probes for which the program waits.
func (r *Record) Blocking() []Operation {
	for _, o := range slices.Backward(r.Control) {
		if o.End == 0 {
			return []Operation{o}
		}
	}

	var messages []Operation
	for _, o := range r.Running {
		switch {
		case o.Background:
			continue
		case o.IsP2P():
			messages = append(messages, o)
		default:
			return []Operation{o}
		}
	}
	return messages
}

// Blocked returns for how long callers have been waiting for the operations of [Record.Blocking] without
// any progress.
func (r *Record) Blocked() time.Duration {
	since := r.Time
	for _, o := range r.Blocking() {
		if start := max(o.Start, o.Awaited); start != 0 {
			since = min(since, start)
		}
		if !o.IsP2P() { // messages that complete meanwhile are no progress for this operation
			return r.Time.Sub(since)
		}
	}

	// Callers wait only for sends and receives, and any completion counts as progress.
	for _, o := range r.Operations {
		since = max(since, o.End)
	}
	return r.Time.Sub(since)
}

// A Wait describes the peer that a rank is blocked on.
type Wait struct {
	Peer int `json:"peer"`
	// Ping is Unreachable or Unresponsive if the rank has just tried to contact Peer and failed.
	Ping string `json:"ping,omitempty"`
}

// Values of Wait.Ping.
const (
	Unreachable  = "unreachable"  // the peer's host did not accept a connection
	Unresponsive = "unresponsive" // the host did, but the process did not answer
)

// An Abort is the first error of a group.
type Abort struct {
	Rank  int    `json:"rank"` // that the error is attributed to, or -1
	Error string `json:"error"`
}

// Spans is a list of spans. Because a trace can have millions, its JSON form is a base64 string with
// seven signed varints per span: Seq, Stage, Peer, Index, Bytes, Start minus the previous span's Start,
// and End minus Start.
type Spans []Span

// spanFields is the number of varints per span.
const spanFields = 7

// MarshalText implements [encoding.TextMarshaler].
func (spans Spans) MarshalText() ([]byte, error) {
	var b []byte
	var previous Time
	for _, s := range spans {
		fields := [spanFields]int64{
			int64(s.Seq), int64(s.Stage), int64(s.Peer), int64(s.Index), int64(s.Bytes),
			int64(s.Start - previous), int64(s.End - s.Start),
		}
		for _, v := range fields {
			b = binary.AppendVarint(b, v)
		}
		previous = s.Start
	}
	return base64.StdEncoding.AppendEncode(nil, b), nil
}

// UnmarshalText implements [encoding.TextUnmarshaler].
func (spans *Spans) UnmarshalText(text []byte) error {
	b, err := base64.StdEncoding.AppendDecode(nil, text)
	if err != nil {
		return fmt.Errorf("spans: %w", err)
	}

	const typicalSpanBytes = 12
	*spans = make(Spans, 0, len(b)/typicalSpanBytes)

	var previous Time
	for len(b) > 0 {
		var fields [spanFields]int64
		for i := range fields {
			v, n := binary.Varint(b)
			if n <= 0 {
				return fmt.Errorf("span %d is truncated", len(*spans))
			}
			fields[i] = v
			b = b[n:]
		}

		start := previous + Time(fields[5])
		*spans = append(*spans, Span{
			Seq:   uint64(fields[0]),
			Stage: Stage(fields[1]),
			Peer:  int(fields[2]),
			Index: int(fields[3]),
			Bytes: int(fields[4]),
			Start: start,
			End:   start + Time(fields[6]),
		})
		previous = start
	}
	return nil
}

// These limits bound the memory that a malformed file can make its reader allocate.
const (
	maxSize      = 1 << 17 // ranks in one group
	maxTotalSize = 1 << 21 // ranks in all groups of a file
)

func validateTotalSize(records []*Record) error {
	total := 0
	for _, group := range ByGroup(records) {
		total += group[0].Group.Size
		if total > maxTotalSize {
			return fmt.Errorf("the groups have more than %d ranks in total; split the file", maxTotalSize)
		}
	}
	return nil
}

// validate checks the values that readers use as indexes or sizes.
func (r *Record) validate() error {
	g := &r.Group
	isRank := func(rank int) bool { return rank >= 0 && rank < g.Size }

	waitsForUnknownPeer := r.Wait != nil && !isRank(r.Wait.Peer)
	blamesUnknownPeer := r.Abort != nil && r.Abort.Rank >= g.Size // a negative rank blames nobody
	switch {
	case g.ID == "":
		return errors.New("no group ID; want a flight-recorder dump or a trace from RINGO_TRACE_DIR")
	case g.Size > maxSize || !isRank(g.Rank):
		return fmt.Errorf("rank %d of %d is out of range", g.Rank, g.Size)
	case waitsForUnknownPeer || blamesUnknownPeer:
		return fmt.Errorf("a peer is not among the %d ranks", g.Size)
	}

	for i, o := range slices.Concat(r.Operations, r.Running) {
		completed := i < len(r.Operations)
		validPeer := isRank(o.Peer) || (o.IsP2P() && o.Peer == AnyPeer)
		validStall := isRank(o.Stall.Peer) && o.Stall.End >= o.Stall.Start
		validEnd := !completed || o.End >= o.Start
		if !validPeer || !validStall || !validEnd || o.Ahead < 0 {
			return fmt.Errorf("invalid operation %+v", o)
		}
	}

	for _, o := range r.Control {
		validEnd := o.End == 0 || o.End >= o.Start
		if !o.Control || o.IsP2P() || !validEnd {
			return fmt.Errorf("invalid control operation %+v", o)
		}
	}

	for _, s := range r.Spans {
		validPeer := s.Peer == -1 || isRank(s.Peer)
		validExtent := s.End >= s.Start && s.Bytes >= 0
		if int(s.Stage) >= StageCount || !validPeer || !validExtent {
			return fmt.Errorf("invalid span %+v", s)
		}
	}

	if r.Account != nil {
		return r.Account.validate()
	}
	return nil
}

// recordVersion is the version of a record in a dump or trace.
const recordVersion = 1

// storedRecord is one line of a dump or trace. Each line has a version, since files can be concatenated. The
// version comes first, so that a reader has it even if it cannot decode the rest.
type storedRecord struct {
	Version int `json:"version"`
	*Record
}

// Write writes records as JSON, one per line, each with the version of the format. The output of several calls
// can be concatenated.
func Write(w io.Writer, records ...*Record) error {
	for _, r := range records {
		if err := json.NewEncoder(w).Encode(storedRecord{recordVersion, r}); err != nil {
			return err
		}
	}
	return nil
}

// ErrPerfetto is returned by [Read] and [Load] for the output of [WritePerfetto].
var ErrPerfetto = errors.New("this is an export for ui.perfetto.dev, which Ringo cannot read; " +
	"pass the trace that it was made from, or one from RINGO_TRACE_DIR or ringo status --dump")

// present records that a JSON object has a field, and discards its value.
type present bool

func (p *present) UnmarshalJSON([]byte) error {
	*p = true
	return nil
}

// Read reads and validates the output of [Write] of this or an earlier release. A record in a newer format is an
// error, and so is more than 384 MiB of input.
func Read(r io.Reader) ([]*Record, error) {
	data, err := input.Data.Read(r)
	if err != nil {
		return nil, err
	}
	return decodeRecords(data)
}

func decodeRecords(data []byte) ([]*Record, error) {
	var records []*Record
	decoder := json.NewDecoder(bytes.NewReader(input.TrimMark(data)))
	for {
		var line struct {
			storedRecord
			TraceEvents present `json:"traceEvents"`
		}
		record := new(Record)
		line.Record = record

		err := decoder.Decode(&line)
		if err == io.EOF {
			break
		}
		if line.TraceEvents {
			return nil, ErrPerfetto
		}
		err = cmp.Or(fileversion.Check("the file", line.Version, recordVersion), input.WithoutGoTypes(err))
		if err == nil {
			err = record.validate()
		}
		if err != nil {
			return nil, fmt.Errorf("record %d: %w", len(records)+1, err)
		}
		records = append(records, record)
	}

	if err := validateTotalSize(records); err != nil {
		return nil, err
	}
	return records, nil
}

// Extension ends the names of the files that ranks write.
const Extension = ".ringo.json"

// Load reads a file of records, or all files in a directory whose names end in [Extension]. It returns
// an error if there are no records. If only some files are unreadable, it returns the records of the
// others, together with an error that has a line for each such file.
func Load(path string) ([]*Record, error) {
	files := input.FilesIn(path, Extension)
	if len(files) == 0 {
		return nil, fmt.Errorf("%s has no records; want a *%s file or a directory of them", path, Extension)
	}

	var all []*Record
	var unreadable []error
	for _, name := range files {
		records, err := readFile(name)
		all = append(all, records...)
		unreadable = append(unreadable, err)
	}
	return all, errors.Join(unreadable...)
}

func readFile(name string) ([]*Record, error) {
	data, err := input.Data.ReadFile(name)
	if err != nil {
		return nil, err
	}

	records, err := decodeRecords(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	if len(records) == 0 {
		return nil, fmt.Errorf("%s has no records", name)
	}
	return records, nil
}

// ByGroup partitions records by group, ordered by name and generation. Each group is ordered by rank and
// has the latest record of each rank that has any.
func ByGroup(records []*Record) [][]*Record {
	// The size is part of the key, so that a rank is a valid index even if a file reuses an ID.
	type key struct {
		id   string
		size int
	}

	groups := map[key][]*Record{}
	for _, r := range records {
		k := key{r.Group.ID, r.Group.Size}
		groups[k] = append(groups[k], r)
	}

	for k, g := range groups {
		// The latest record of each rank sorts first, and is the one that CompactFunc keeps.
		slices.SortStableFunc(g, func(a, b *Record) int {
			return cmp.Or(a.Group.Rank-b.Group.Rank, cmp.Compare(b.Time, a.Time))
		})
		groups[k] = slices.CompactFunc(g, func(a, b *Record) bool { return a.Group.Rank == b.Group.Rank })
	}

	return slices.SortedFunc(maps.Values(groups), func(x, y []*Record) int {
		a, b := &x[0].Group, &y[0].Group
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Generation, b.Generation), cmp.Compare(a.ID, b.ID))
	})
}
