package main

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestUsageErrors(t *testing.T) {
	binary.CheckUsageErrors(t, map[string]string{
		"stauts":                    "did you mean status?",
		"exec":                      `unknown command "exec" (did you mean run?); commands: `,
		"exec -np 2 --frob ./train": `unknown command "exec" (did you mean run?)`,
		"frob":                      "doctor, hint, man, run, status, store",
		"help dcotor":               "did you mean doctor?",
		"--frob":                    "ringo: unknown flag --frob; see ringo -h",
		"run":                       "missing program, as in: ringo run",
		"run --max_np 3 x":          "--max-np 3: want 4 (-np) to 1024 ranks",
		"store --listen nowhere":    "missing port",
		"man":                       "man needs one directory",
		"view":                      "missing traces or dumps",
		"view nowhere":              "nowhere",
		"devices mlx5_0":            "unexpected argument",
		"doctor --hosts a,b":        "as in: ringo run --hosts a,b ringo doctor",
		"doctor --nccl-tests x":     "requires --full",
		"doctor --full -n 0":        "want at least 1",
		"doctor --full --nccl-tests x -J x.svg --plot x.svg": "use different files",
		"doctor --full --plot x.svg":                         "requires --nccl-tests",
		"doctor -np 0":                                       "want 1 to 1024",
		"doctor --device cuda:-1":                            "cuda:N",
		"doctor -J /nonexistent/x.json":                      "cannot write /nonexistent/x.json",
		"doctor --from x.json -np 2":                         "cannot be combined",
	})
}

func TestFlagsOfOtherLaunchers(t *testing.T) {
	binary.CheckUsageErrors(t, map[string]string{
		"-np 2 ./train":                 "unknown flag -np; to launch a program, use ringo run",
		"doctor -n 2":                   "the number of ranks is -np",
		"run -n many x":                 "-np many: want an integer",
		"run -npernode 2 x":             "unknown flag -npernode; use --nproc-per-node",
		"run -host a,b x":               "unknown flag -host; use --hosts",
		"run --n 2 x":                   "unknown flag --n (did you mean -np",
		"run -N2 x":                     "name the nodes with --hosts",
		"run --max_restarts=3 x":        "use --restarts",
		"run --nproc-per-node gpu x":    "--nproc-per-node gpu: want a number",
		"run --nproc-per-node 2 -n 3 x": "needs 3 slots, but --nproc-per-node 2 gives it 2",
	})
}

func TestHelp(t *testing.T) {
	testenv.Long(t)
	binary.CheckHelp(t, map[string]string{
		"":                     "ringo COMMAND -h",
		"-h":                   "Exit status",
		"help run":             "--restarts N",
		"run -h":               "-np N ",
		"help store":           "--listen ADDRESS",
		"help status":          "--watch",
		"help doctor":          "--from FILE",
		"help devices":         "RDMA",
		"help hint":            "--for TARGET",
		"help man":             "ringo man DIR",
		"help view":            "--export FILE",
		"help completion bash": "source <(ringo completion bash)",
	})
}

func TestVersion(t *testing.T) {
	r := ringo(t, "--version")
	assert.Zero(t, r.Status)
	assert.Regexp(t, `^ringo \S+, library \S+, go`, r.Stdout)
	assert.Equal(t, r.Stdout, ringo(t, "version").Stdout)
}

func TestCompletion(t *testing.T) {
	testenv.Long(t)
	binary.CheckCompletion(t, map[string]string{
		"ringo doc":                "doctor",
		"ringo help dev":           "devices",
		"ringo run --rest":         "--restarts",
		"ringo hint --for kue":     "kueue",
		"ringo doctor --device cu": "cuda",
	})
}

func TestManPage(t *testing.T) {
	binary.CheckManPage(t, `.TH "RINGO" "1"`, "ringo-run(1)", `\fB--restarts\fP=N`, ".SH EXIT STATUS")
}
