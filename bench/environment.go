package bench

import (
	"regexp"
	"slices"
)

var (
	// relevantVar matches variables that can affect a run: settings of the Go runtime, Ringo,
	// launchers and the underlying libraries.
	relevantVar = regexp.MustCompile(`^(GO(MAXPROCS|GC|MEMLIMIT|DEBUG)|(RINGO|NCCL|UCX|IBV|RDMAV|MLX[45]?|CUDA)_\w+|LD_PRELOAD` +
		`|(LOCAL_|GROUP_)?(RANK|WORLD_SIZE)|MASTER_(ADDR|PORT)|OMPI_COMM_WORLD_\w+|PMI_(RANK|SIZE)|JOB_COMPLETION_INDEX` +
		`|SLURM_(JOB_(ID|NODELIST|PARTITION)|NTASKS|PROCID|STEP_(ID|NODELIST|NUM_TASKS)|CPUS_PER_TASK|CPU_BIND))=`)
	// rendezvousVar matches Ringo's rendezvous variables, which do not affect performance.
	rendezvousVar = regexp.MustCompile(`^RINGO_((LOCAL_)?(RANK|WORLD_SIZE)|JOB|STORE|SERVE|NOTIFY_FILE)=`)
	// secretVar matches names that suggest a credential. It overrides relevantVar.
	secretVar = regexp.MustCompile(`(?i)^[^=]*(TOKEN|SECRET|PASS|KEY|CRED|AUTH|JWT|COOKIE|CERT)[^=]*=`)
)

// Environment returns the sorted NAME=value entries of variables that can affect a run. It omits
// variables whose names suggest a secret.
func Environment(variables []string) []string {
	list := []string{}
	for _, v := range variables {
		excluded := rendezvousVar.MatchString(v) || secretVar.MatchString(v)
		if relevantVar.MatchString(v) && !excluded {
			list = append(list, v)
		}
	}
	slices.Sort(list)
	return list
}
