package main

import (
	"os"
	"regexp"
	"strings"
)

// A logFormat describes a table that is spread over the lines of a log. Each named group of its patterns sets
// a variable, and each line that matches the last pattern completes a row.
type logFormat struct {
	columns  string
	row      string // with the variables as $name
	patterns []string
}

func (f logFormat) extract(log string) table {
	var patterns []*regexp.Regexp
	for _, pattern := range f.patterns {
		patterns = append(patterns, regexp.MustCompile(pattern))
	}

	t := table{columns: splitRow(f.columns)}
	variables := map[string]string{}
	for line := range strings.SplitSeq(log, "\n") {
		var match []string
		for _, pattern := range patterns {
			match = pattern.FindStringSubmatch(line)
			for i, value := range match {
				variables[pattern.SubexpNames()[i]] = value
			}
		}

		if matchedLast := match != nil; matchedLast {
			t.addRow(os.Expand(f.row, func(name string) string { return variables[name] }))
		}
	}
	return t
}

// subtest matches the lines with which go test -v says whose output follows.
const subtest = `^(?:=== (?:RUN|CONT|NAME) +Test|Benchmark)(?P<test>\w+)/(?P<case>\S+)$`

// logFormats holds the tables of the studies that do not print Markdown.
var logFormats = map[string][]logFormat{
	"linerate": {{
		columns: "hosts × ranks | algorithm | plaintext | share of the line rate",
		row:     "$layout | $algorithm | $plaintext | $share",
		patterns: []string{
			`^== RINGO_PLAINTEXT=(?P<plaintext>\w+)`,
			`^(?P<layout>\S+) +(?P<algorithm>\S+) .* (?P<share>\S+) of line rate`,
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
		columns: "model | case | step (ms) | ratio | peak memory",
		row:     "$test | $case | $step | $ratio | $peak",
		patterns: []string{
			subtest,
			`ms: step (?P<step>\S+) [^;]*(?:; peak (?P<peak>\d+ MiB))?.*; result (?P<ratio>.*)`,
		},
	}, {
		columns:  "case | hidden (%)",
		row:      "$case | $hidden",
		patterns: []string{subtest, `ms: communication .*; result (?P<hidden>.*)`},
	}},
	"xla": {{
		columns: "backend | model | step without Ringo (ms) | ratio with Ringo",
		row:     "$backend | $case | $step | $ratio",
		patterns: []string{
			`^== backend (?P<backend>.*)`,
			subtest,
			`: (?P<step>\S+) \[.*\] ms per step without the adapter, and (?P<ratio>.*) times`,
		},
	}, {
		columns: "model | runtime | one core (ms) | two cores (ms) | speedup",
		row:     "$case | $runtime | $one | $two | $speedup",
		patterns: []string{
			subtest,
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
		columns: "job | queues | two racks | three racks | four racks",
		row:     "$job | $queues | $two | $three | $four",
		patterns: []string{
			`^== queues of (?P<queues>.*)`,
			`\| two racks \| \d+ \| (?P<two>\S+)`,
			`\| three racks \| \d+ \| (?P<three>\S+)`,
			`(?P<job>\S+) \| four racks \| \d+ \| (?P<four>\S+)`,
		},
	}},
	"hints": {{
		columns: "cluster, mix, load | policy | hints (%) | free network (%)",
		row:     "$cluster, $load | $policy | $hints $hintsRange | $free $freeRange",
		patterns: []string{
			`^== (?P<cluster>.*), load (?P<load>.*)`,
			`^(?P<policy>[a-z-]+)$`,
			`^ +wait +(?P<hints>\S+) % (?P<hintsRange>\[.*)`,
			`^ +free network +(?P<free>\S+) % (?P<freeRange>\[.*)`,
		},
	}},
	"papers": {{
		columns: "experiment | figure | published | simulated",
		row:     "$name | $figure | $published | $simulated",
		patterns: []string{
			`^(?P<name>(?:drs|specon|runai|blox)[a-z-]*): `,
			`^(?P<figure>(?:\S+ )+) +(?P<published>[^-\s]\S* (?:\S+ )*) +(?P<simulated>-?[\d.]+(?: ± \S+)?)`,
		},
	}},
	"fidelity": {{
		columns: "scheduler | simulated policy | run times | real mean JCT | error | error per job",
		row:     "$case | $policy | $trace | $real | $error | $perJob",
		patterns: []string{
			subtest,
			`\d: (?P<policy>[\w-]+)\S* on (?P<trace>\w+)\S*: mean JCT (?P<real>\S+ s) .*\((?P<error>.*)\).* (?P<perJob>\S+)$`,
		},
	}},
}
