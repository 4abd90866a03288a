package bench

import (
	"regexp"
	"slices"
)

var (
	// relevantVar is what changes how a run goes: the settings of Go's runtime, of ringo, of
	// launchers and of the libraries below.
	relevantVar = regexp.MustCompile(`^(GO(MAXPROCS|GC|MEMLIMIT|DEBUG)|(RINGO|NCCL|UCX|IBV|RDMAV|MLX[45]?|CUDA)_\w+|LD_PRELOAD` +
		`|(LOCAL_|GROUP_)?(RANK|WORLD_SIZE)|MASTER_(ADDR|PORT)|OMPI_COMM_WORLD_\w+|PMI_(RANK|SIZE)|JOB_COMPLETION_INDEX` +
		`|SLURM_(JOB_(ID|NODELIST|PARTITION)|NTASKS|PROCID|STEP_(ID|NODELIST|NUM_TASKS)|CPUS_PER_TASK|CPU_BIND))=`)
	// rendezvousVar is how a rank finds the others, which does not change how a run goes.
	rendezvousVar = regexp.MustCompile(`^RINGO_((LOCAL_)?(RANK|WORLD_SIZE)|JOB|STORE|SERVE)=`)
	// secretVar is what must not leave the machine, whatever else the name says.
	secretVar = regexp.MustCompile(`(?i)^[^=]*(TOKEN|SECRET|PASS|KEY|CRED|AUTH|JWT|COOKIE|CERT)[^=]*=`)
)

// Environment picks from variables, each NAME=value, those that bear on a run, in the order
// of their names. None whose name looks like that of a secret is among them.
func Environment(variables []string) []string {
	list := []string{}
	for _, v := range variables {
		if relevantVar.MatchString(v) && !rendezvousVar.MatchString(v) && !secretVar.MatchString(v) {
			list = append(list, v)
		}
	}
	slices.Sort(list)
	return list
}
