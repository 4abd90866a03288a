package main

import (
	"cmp"
	"os"
	"regexp"
	"strings"
)

// A logFormat describes a table that is spread over the lines of a log. Each named group of its patterns sets
// a variable, and each line that matches the last pattern completes a row.
type logFormat struct {
	columns  string
	row      string   // with the variables as $name
	headings []string // their variables apply to all following rows
	patterns []string // their variables apply to one row
}

func (f logFormat) extract(log string) table {
	headings := newScanner(f.headings)
	values := newScanner(f.patterns)
	lookUp := func(name string) string { return cmp.Or(values.variables[name], headings.variables[name], "-") }

	t := table{columns: splitRow(f.columns)}
	for line := range strings.SplitSeq(log, "\n") {
		headings.scan(line)
		if complete := values.scan(line); complete {
			t.addRow(os.Expand(f.row, lookUp))
			clear(values.variables)
		}
	}
	return t
}

// A scanner holds the latest value of each named group of its patterns.
type scanner struct {
	patterns  []*regexp.Regexp
	variables map[string]string
}

func newScanner(patterns []string) *scanner {
	s := &scanner{variables: map[string]string{}}
	for _, pattern := range patterns {
		s.patterns = append(s.patterns, regexp.MustCompile(pattern))
	}
	return s
}

// scan applies all patterns to line, and reports whether the last one matches.
func (s *scanner) scan(line string) bool {
	var match []string
	for _, pattern := range s.patterns {
		match = pattern.FindStringSubmatch(line)
		for i, value := range match {
			s.variables[pattern.SubexpNames()[i]] = value
		}
	}
	return match != nil
}

// subtest matches the lines with which go test -v says whose output follows.
const subtest = `^(?:=== (?:RUN|CONT|NAME) +Test|Benchmark)(?P<test>\w+)/(?P<case>\S+)$`

// logFormats holds the tables of the studies that do not print Markdown.
var logFormats = map[string][]logFormat{
	"linerate": {{
		columns:  "hosts × ranks | algorithm | plaintext | share of the line rate",
		row:      "$layout | $algorithm | $plaintext | $share",
		headings: []string{`^== RINGO_PLAINTEXT=(?P<plaintext>\w+)`},
		patterns: []string{
			`^(?P<layout>\S+) +(?P<algorithm>\S+) .* (?P<share>\S+) of line rate`,
		},
	}},
	"sites": {{
		columns:  "network | Ringo | Ringo with labels | forced ring | Open MPI",
		row:      "$network | $ringo | $labels | $ring | $mpi",
		headings: []string{`^== (?P<network>.*)`},
		patterns: []string{
			`^\| allreduce\S+ \| Ringo \| (?P<ringo>\S+ \S+)`,
			`^\| allreduce\S+ \| forced labels \| (?P<labels>\S+ \S+)`,
			`^\| allreduce\S+ \| forced ring \| (?P<ring>\S+ \S+)`,
			`^\| allreduce\S+ \| openmpi \S+ \| (?P<mpi>\S+ \S+)`,
			`^- rank 0:`,
		},
	}},
	"tls": {{
		columns: "bytes | plaintext (µs) | TLS (µs) | change",
		row:     "$bytes | $plaintext | $tls | $change",
		patterns: []string{
			`(?P<bytes>\S+) +out-of-place +(?P<plaintext>\S+ ± +\d+ %) +(?P<tls>\S+ ± +\d+ %) +(?P<change>\S+ %|not significant)`,
		},
	}},
	"scale": {{
		columns: "ranks | start-up (s) | CPU time (s) | memory (MiB) | file descriptors",
		row:     "$ranks | $startup | $cpu | $memory | $files",
		patterns: []string{
			`^job startup.*,(?P<ranks>\d+),(?P<startup>.*)`,
			`^CPU time.*,(?P<cpu>.*)`,
			`^memory.*,(?P<memory>.*)`,
			`^file descriptors.*,(?P<files>.*)`,
		},
	}},
	"status": {{
		columns:  "faulty jobs | culprit named first",
		row:      "$jobs | $named",
		patterns: []string{`culprit first in (?P<named>\d+) of (?P<jobs>\d+)`},
	}},
	"gpu": {{
		columns:  "call | time",
		row:      "$call | $time",
		patterns: []string{`_test.go:\d+: (?P<call>.*?) +(?P<time>[\d.]+ µs \(.*)`},
	}},
	"ddp": {{
		columns:  "model | case | step (ms) | ratio | peak memory",
		row:      "$test | $case | $step | $ratio | $peak",
		headings: []string{subtest},
		patterns: []string{
			`ms: step (?P<step>\S+) [^;]*(?:; peak (?P<peak>\d+ MiB))?.*; result (?P<ratio>.*)`,
		},
	}, {
		columns:  "case | hidden (%)",
		row:      "$case | $hidden",
		headings: []string{subtest},
		patterns: []string{`ms: communication .*; result (?P<hidden>.*)`},
	}},
	"xla": {{
		columns:  "backend | model | step without Ringo (ms) | ratio with Ringo",
		row:      "$backend | $case | $step | $ratio",
		headings: []string{`^== backend (?P<backend>.*)`, subtest},
		patterns: []string{
			`: (?P<step>\S+) \[.*\] ms per step without the adapter, and (?P<ratio>.*) times`,
		},
	}, {
		columns:  "model | runtime | one core (ms) | two cores (ms) | speedup",
		row:      "$case | $runtime | $one | $two | $speedup",
		headings: []string{subtest},
		patterns: []string{
			`\d: (?P<runtime>[^:]+): (?P<one>\S+) .* on one CPU, (?P<two>\S+) .* speedup (?P<speedup>.*)`,
		},
	}},
	"placement": {{
		columns: "algorithm and hosts | measured (s) | predicted (s)",
		row:     "$hosts | $measured | $predicted",
		patterns: []string{
			`\d: (?P<hosts>.*), 4194304 bytes: predicted (?P<predicted>\S+) s, measured (?P<measured>\S+) s`,
		},
	}, {
		columns:  "bytes | with locations (s) | without (s)",
		row:      "$bytes | $with | $without",
		patterns: []string{`(?P<bytes>\d+) bytes: (?P<with>\S+) s with locations, (?P<without>\S+) s`},
	}, {
		columns:  "job | ranks per rack | rank order | NewMesh | fewest bytes",
		row:      "$cells",
		patterns: []string{`mesh_linux_test.go:\d+: (?P<cells>\|.*)`},
	}, {
		columns:  "job | queues | two racks | three racks | four racks",
		row:      "$job | $queues | $two | $three | $four",
		headings: []string{`^== queues of (?P<queues>.*)`},
		patterns: []string{
			`\| two racks \| \d+ \| (?P<two>\S+)`,
			`\| three racks \| \d+ \| (?P<three>\S+)`,
			`(?P<job>\S+) \| four racks \| \d+ \| (?P<four>\S+)`,
		},
	}},
	"hints": {{
		columns:  "cluster, mix, load | policy | hints (%) | free network (%)",
		row:      "$cluster, $load | $policy | $hints $hintsRange | $free $freeRange",
		headings: []string{`^== (?P<cluster>.*), load (?P<load>.*)`, `^(?P<policy>[a-z-]+)$`},
		patterns: []string{
			`^ +wait +(?P<hints>\S+) % (?P<hintsRange>\[.*)`,
			`^ +free network +(?P<free>\S+) % (?P<freeRange>\[.*)`,
		},
	}},
	"papers": {{
		columns:  "experiment | figure | published | simulated",
		row:      "$name | $figure | $published | $simulated",
		headings: []string{`^(?P<name>(?:drs|specon|runai|blox)[a-z-]*): `},
		patterns: []string{
			`^(?P<figure>(?:\S+ )+) +(?P<published>[^-\s]\S* (?:\S+ )*) +(?P<simulated>-?[\d.]+(?: ± \S+)?)`,
		},
	}},
	"fidelity": {{
		columns:  "scheduler | simulated policy | run times | real mean JCT | error | error per job",
		row:      "$case | $policy | $trace | $real | $error | $perJob",
		headings: []string{subtest},
		patterns: []string{
			`\d: (?P<policy>[\w-]+)\S* on (?P<trace>[\w-]+)\S*: mean JCT (?P<real>\S+ s) .*\((?P<error>.*)\).* (?P<perJob>\S+)$`,
		},
	}},
}
