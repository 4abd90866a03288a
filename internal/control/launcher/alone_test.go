package launcher

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPeersWithoutRank(t *testing.T) {
	// The error must quote the last variable.
	for _, variables := range []string{
		"RINGO_STORE=tcp://h:1", "RINGO_SERVICE=train", "RINGO_WORLD_SIZE=2", "RINGO_LOCAL_RANK=0 RINGO_LOCAL_WORLD_SIZE=2",
		"MASTER_ADDR=h MASTER_PORT=1 WORLD_SIZE=4", "WORLD_SIZE=${N}", "LOCAL_WORLD_SIZE=2", "LOCAL_RANK=1",
		"GROUP_WORLD_SIZE=2", "GROUP_RANK=1", "PET_NNODES=1:4",
		"OMPI_COMM_WORLD_SIZE=2", "OMPI_COMM_WORLD_LOCAL_SIZE=2", "OMPI_COMM_WORLD_LOCAL_RANK=1", "PMIX_RANK=1",
		"PMI_SIZE=2", "MPI_LOCALNRANKS=2", "MPI_LOCALRANKID=1",
		"SLURM_STEP_ID=0 SLURM_STEP_NUM_TASKS=2", "SLURM_NTASKS=2 SLURM_PROCID=1", "SLURM_LOCALID=1",
		batch + "WORLD_SIZE=8",
	} {
		getenv := environ(variables).get
		last := variables[strings.LastIndex(variables, " ")+1:]

		for _, g := range []Group{{}, {Name: "other"}} {
			_, err := g.Launch(getenv)
			assert.ErrorContains(t, err, last)
			assert.ErrorContains(t, err, "RINGO_RANK", variables)
		}

		_, err := Group{WorldSize: 1}.Launch(getenv)
		assert.NoError(t, err, "a private group with %s", variables)
	}
}

func TestRunsAlone(t *testing.T) {
	const oneTask = "SLURM_JOB_ID=7 SLURM_STEP_ID=0 SLURM_PROCID=0 SLURM_STEP_NUM_TASKS=1 SLURM_NTASKS=8 "
	const interactive = batch + "SLURM_STEP_ID=4294967290 SLURM_STEP_NUM_TASKS=8 PMI_RANK=0 PMI_SIZE=1"

	for variables, wantWarning := range map[string]string{
		"":                                "",
		"RINGO_JOB=a RINGO_TOKEN=t":       "",
		"LOCAL_RANK=-1":                   "", // "not distributed" for some Python programs
		"WORLD_SIZE=1 MASTER_ADDR=h":      "",
		batch + "SLURM_NTASKS=1":          "",
		oneTask + "MASTER_ADDR=h":         "",
		oneTask + "PMI_RANK=0 PMI_SIZE=1": "",
		"MASTER_ADDR=h MASTER_PORT=1":     "MASTER_ADDR",
		batch:                             "srun",
		"SLURM_JOB_ID=7 SLURM_NTASKS=8":   "srun", // the shell of salloc
		interactive:                       "srun",
	} {
		l, err := Group{}.Launch(environ(variables).get)
		require.NoError(t, err, variables)

		assert.Equal(t, 1, l.WorldSize, variables)
		assert.Contains(t, l.Warning, wantWarning, variables)
		assert.Equal(t, wantWarning == "", l.Warning == "", "%s: %s", variables, l.Warning)
	}
}
