package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/reduce"
)

// Values of the enumerated flags.
var (
	transports      = cli.Choice{Noun: "transport", Available: []string{"auto", "inproc", "shm", "tcp", "verbs"}}
	algorithms      = cli.Choice{Noun: "algorithm", Available: append([]string{"auto"}, tuner.Algorithms()...), Advice: algorithmAdvice}
	collectives     = cli.Choice{Noun: "collective", Available: namesOf(bench.Operations()), Aliases: collectiveAliases}
	planCollectives = cli.Choice{Noun: "data-moving collective", Available: namesOf(schedule.Collectives()), Aliases: collectiveAliases}
	operators       = cli.Choice{Noun: "operator", Available: namesOf(reduce.Ops()), Aliases: operatorAliases, Advice: operatorAdvice}
	types           = cli.Choice{Noun: "type", Available: namesOf(reduce.Types()), Aliases: typeAliases, Advice: typeAdvice}

	memoryKinds = cli.Choice{
		Noun:      "memory kind",
		Available: []string{string(bench.Registered), string(bench.Unregistered), string(bench.HugePages)},
	}

	modes       = cli.Choice{Noun: "mode", Available: []string{string(bench.Throughput), string(bench.Latency)}}
	orders      = cli.Choice{Noun: "reduction order", Available: []string{"algorithm", "rank"}}
	percentiles = cli.Choice{Noun: "percentile", Available: namesOf(bench.DefaultPercentiles())}
	bits        = cli.Choice{Noun: "value", Available: []string{"0", "1"}}
	gpuPaths    = cli.Choice{Noun: "GPU path", Available: []string{"direct", "staged", "hosted"}}
)

// The words of PyTorch, NCCL and MPI that differ from Ringo's by more than [cli.Choice.Find] ignores.
var (
	collectiveAliases = map[string]string{
		"allgatherintotensor": "allgather",
		"alltoallsingle":      "alltoall",
		"bcast":               "broadcast",
		"reducescatterblock":  "reducescatter",
		"reducescattertensor": "reducescatter",
		"mpireducescatter":    "reducescatterv", // unlike NCCL's, it takes a count for each rank
	}

	// The integers have the sizes of C on 64-bit Linux.
	typeAliases = map[string]string{
		"char": "int8", "short": "int16", "int": "int32", "long": "int64", "longlong": "int64",
		"unsignedchar": "uint8", "mpibyte": "uint8", "unsignedshort": "uint16", "unsigned": "uint32",
		"unsignedlong": "uint64", "unsignedlonglong": "uint64",
		"bf16": "bfloat16",
		"half": "float16", "fp16": "float16",
		"float": "float32", "fp32": "float32",
		"double": "float64", "fp64": "float64",
		"cbool": "bool", "cfloat": "complex64", "cdouble": "complex128",
	}
	typeAdvice = map[string]string{
		"fp8": noFP8, "f8e4m3": noFP8, "f8e5m2": noFP8,
		"float8e4m3": noFP8, "float8e4m3fn": noFP8, "float8e5m2": noFP8,
	}

	algorithmAdvice = map[string]string{"tree": "NCCL's Tree is double-tree"}

	operatorAliases = map[string]string{"product": "prod", "mean": "avg", "band": "and", "bor": "or", "bxor": "xor"}
	operatorAdvice  = map[string]string{
		"mulsum":    "use -C prescaled",
		"premulsum": "use -C prescaled",
		"land":      "use -d bool -o and",
		"lor":       "use -d bool -o or",
		"lxor":      "use -d bool -o xor",
	}
)

const noFP8 = "there are no FP8 reductions; int8 moves the same bytes"

// namesOf formats each value with fmt.Sprint.
func namesOf[T any](values []T) []string {
	var names []string
	for _, v := range values {
		names = append(names, fmt.Sprint(v))
	}
	return names
}

// parseRegisterThreshold parses a size or "never".
func parseRegisterThreshold(text string) (int, error) {
	if text == "never" {
		return -1, nil
	}
	n, err := bench.ParseSize(text)
	return max(n, 1), err // 0 would select the default
}

// parseSizes parses a comma-separated list of sizes.
func parseSizes(text string) ([]int, error) {
	var list []int
	for word := range strings.SplitSeq(text, ",") {
		n, err := bench.ParseSize(word)
		if err != nil {
			return nil, err
		}
		list = append(list, n)
	}
	return list, nil
}

// parseBit parses "0" or "1".
func parseBit(text string) (bool, error) {
	name, err := bits.Find(text)
	return name == "1", err
}

func parseReductionOrder(text string) (allreduce.ReductionOrder, error) {
	name, err := orders.Find(text)
	if err != nil {
		return allreduce.AlgorithmOrder, err
	}
	if name == allreduce.RankOrder.String() {
		return allreduce.RankOrder, nil
	}
	return allreduce.AlgorithmOrder, nil
}

func parseGPUPath(text string) (allreduce.GPUPath, error) {
	name, err := gpuPaths.Find(text)
	if err != nil {
		return 0, err
	}

	// In the order of gpuPaths.Available.
	paths := []allreduce.GPUPath{allreduce.GPUDirectRDMA, allreduce.HostStaging, allreduce.HostReduction}
	return paths[slices.Index(gpuPaths.Available, name)], nil
}

// completeRDMA completes the names of the local RDMA ports.
func completeRDMA(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	topology, err := topo.Discover(topo.Settings{})
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}

	var names []string
	for _, port := range topology.Ports {
		names = append(names, port.String())
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}

// checkProfile returns file if it holds a valid profile, so that a mistake is reported before any rank starts.
func checkProfile(file string) (string, error) {
	_, err := calibration.Load(file)
	return file, err
}
