package workload

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ringo-ccl/ringo/internal/input/text"
)

// sacctJSON is the output of sacct with --json or --yaml, from Slurm 21.08 on. See the response of
// GET /slurmdb/*/jobs in https://slurm.schedmd.com/rest_api.html.
var sacctJSON = format{
	name:      "sacct-json",
	history:   true,
	signature: regexp.MustCompile(`\A\s*(\{\s*"(jobs|meta|errors|warnings)"\s*:|%YAML|(---\s+)?(jobs|meta):)`),
	read:      readSacctJSON,
}

// sacctEntry is one job.
type sacctEntry struct {
	JobID slurmNumber `json:"job_id"`
	Array struct {
		JobID  slurmNumber `json:"job_id"`
		TaskID slurmNumber `json:"task_id"`
	}
	Het struct {
		JobID  slurmNumber `json:"job_id"`
		Offset slurmNumber `json:"job_offset"`
	}
	User, Account, Partition, Constraints, QOS string

	Reservation struct{ ID slurmNumber }
	State       struct{ Current json.RawMessage } // a string, or later a list of them
	Time        struct{ Submission, Eligible, Start, End, Elapsed, Limit slurmNumber }
	TRES        struct{ Allocated, Requested []tresEntry }
}

type tresEntry struct {
	Type, Name string
	Count      slurmNumber // MiB for memory
}

// slurmNumber is an integer that is plain in some versions, and in others an object such as
// {"set": true, "infinite": false, "number": 5}. If it is unset or infinite, it is zero.
type slurmNumber int64

// UnmarshalJSON implements [json.Unmarshaler].
func (n *slurmNumber) UnmarshalJSON(text []byte) error {
	var object struct{ Number int64 }
	var err error
	if isObject := bytes.HasPrefix(text, []byte("{")); isObject {
		err = json.Unmarshal(text, &object)
	} else {
		err = json.Unmarshal(text, &object.Number)
	}
	if err != nil {
		return err
	}

	const noValue, infinite = 0xfffffffe, 0xffffffff // NO_VAL and INFINITE in slurm.h
	if object.Number != noValue && object.Number != infinite {
		*n = slurmNumber(max(object.Number, 0))
	}
	return nil
}

// field returns n as in a table of sacct, where zero is empty.
func (n slurmNumber) field() string {
	if n == 0 {
		return ""
	}
	return strconv.FormatInt(int64(n), 10)
}

// sacctEntryColumns names the values that sacctEntry.row returns.
var sacctEntryColumns = []string{
	"JobID", "User", "Account", "Partition", "Constraints", "QOS", "ReservationId", "State",
	"Submit", "Eligible", "Start", "End", "ElapsedRaw", "TimelimitRaw", "AllocTRES", "ReqTRES",
}

// row returns the entry as sacct --parsable2 would print it.
func (e *sacctEntry) row() []string {
	id := e.JobID.field()
	switch {
	case e.Array.JobID != 0:
		id = fmt.Sprintf("%d_%d", e.Array.JobID, e.Array.TaskID)
	case e.Het.JobID != 0:
		id = fmt.Sprintf("%d+%d", e.Het.JobID, e.Het.Offset)
	}
	state := strings.Trim(string(e.State.Current), "[]\" \t\r\n") // unwraps "RUNNING" and ["RUNNING"]

	t := e.Time
	return []string{
		id, e.User, e.Account, e.Partition, e.Constraints, e.QOS, e.Reservation.ID.field(), state,
		t.Submission.field(), t.Eligible.field(), t.Start.field(), t.End.field(), t.Elapsed.field(), t.Limit.field(),
		formatTRES(e.TRES.Allocated), formatTRES(e.TRES.Requested),
	}
}

func formatTRES(entries []tresEntry) string {
	var items []string
	for _, e := range entries {
		name := strings.TrimSuffix(e.Type+"/"+e.Name, "/")
		items = append(items, fmt.Sprintf("%s=%d", name, e.Count))
	}
	return strings.Join(items, ",")
}

// readSacctJSON reads one or more documents. Errors name the line on which a job starts.
func readSacctJSON(text []byte, t *Trace) (err error) {
	table := newLayout(sacctEntryColumns, nil)
	addJob := func(entry []byte, line int) error {
		var e sacctEntry
		if err := json.Unmarshal(entry, &e); err != nil {
			return fmt.Errorf("line %d: %w", line, err)
		}
		r := table.record(e.row(), line)
		j := sacctJob(&r)
		if r.err != nil {
			return fmt.Errorf("line %d: %w", line, r.err)
		}
		table.noteValues(r.values)
		t.add(&r, j)
		return nil
	}

	if startsJSON(string(text[:min(len(text), maxLine)])) {
		err = forEachJSONJob(text, addJob)
	} else {
		err = forEachYAMLJob(text, addJob)
	}
	t.ignore(table.unread()...)
	return err
}

// forEachJSONJob calls visit for each element of "jobs" in a sequence of objects.
func forEachJSONJob(text []byte, visit func(entry []byte, line int) error) error {
	decoder := json.NewDecoder(bytes.NewReader(text))
	line := 1
	counted := 0 // bytes of text that line accounts for
	for decoder.More() {
		var doc struct{ Jobs []json.RawMessage }
		if err := decoder.Decode(&doc); err != nil {
			return fmt.Errorf("invalid output of sacct --json: %w", err)
		}

		for _, entry := range doc.Jobs {
			skipped := bytes.Index(text[counted:], entry) // a RawMessage is a verbatim copy
			if skipped >= 0 {
				line += bytes.Count(text[counted:counted+skipped], []byte("\n"))
				counted += skipped
			}
			if err := visit(entry, line); err != nil {
				return err
			}
		}
	}
	return nil
}

// forEachYAMLJob is like forEachJSONJob for YAML documents. It converts the entries to JSON.
func forEachYAMLJob(content []byte, visit func(entry []byte, line int) error) error {
	decoder := yaml.NewDecoder(bytes.NewReader(content))
	for {
		root, err := text.NextDocument(decoder)
		if errors.Is(err, io.EOF) {
			return nil
		}

		var doc struct{ Jobs []yaml.Node }
		if err == nil {
			err = root.Decode(&doc)
		}
		if err != nil {
			return fmt.Errorf("invalid output of sacct --yaml: %w", err)
		}

		for _, node := range doc.Jobs {
			entry, err := yamlToJSON(&node)
			if err != nil {
				return fmt.Errorf("line %d: %w", node.Line, err)
			}
			if err := visit(entry, node.Line); err != nil {
				return err
			}
		}
	}
}

func yamlToJSON(node *yaml.Node) ([]byte, error) {
	var value any
	if err := node.Decode(&value); err != nil {
		return nil, err
	}
	return json.Marshal(value)
}
