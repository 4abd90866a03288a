package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestDeployUsage(t *testing.T) {
	for args, want := range map[string]string{
		"":                           "--cluster and --trace are required",
		"--cluster 1x4":              "jobs.csv: line 2: the job has no command",
		"--cluster 1x4 --restart 1s": "unknown flag --restart",
		"--cluster 1x4 --command true --launcher slurm": "run ringsim under salloc or sbatch",
	} {
		got := ringsim(t, strings.Fields("deploy --trace jobs.csv "+args)...)
		assert.Equal(t, 2, got.status, args)
		assert.Contains(t, got.stderr, want)
	}
}

func TestDeployNeedsNoOtherProgram(t *testing.T) {
	got := mustRun(t, "deploy", "--cluster", "1x4", "--trace", "pair.csv", "--dir", "jobs", "--command", "echo size $RINGO_WORLD_SIZE")
	assert.Equal(t, 2, strings.Count(got.readFile(t, "jobs/job-1/output.log"), "size 2"))
}
