package launcher

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestMPIOnSeveralHosts checks the store address of multi-host MPI jobs. The fake local host is
// train-2 at 10.1.0.2.
func TestMPIOnSeveralHosts(t *testing.T) {
	const (
		ompi  = openmpi + "OMPI_COMM_WORLD_SIZE=8 "
		ompi4 = ompi + "PMIX_NAMESPACE=77 OMPI_MCA_orte_local_daemon_uri=76.1;tcp://10.1.0.2:6 OMPI_MCA_orte_hnp_uri=76.0;tcp://"
		hydra = mpich + "PMI_SIZE=4 "
	)
	at := func(host, job string) string { return tcpAddress(host, portFor(job)) }

	tests := []struct{ name, env, want string }{
		{
			name: "openmpi 5",
			env:  ompi + "PMIX_NAMESPACE=prterun-node-1-77@1",
			want: at("node-1", "openmpi prterun-node-1-77@1"),
		},
		{
			name: "openmpi 5 on mpirun's host",
			env:  ompi + "OMPI_COMM_WORLD_RANK=0 PMIX_NAMESPACE=prterun-train-2-77@1",
			want: at("train-2", "openmpi prterun-train-2-77@1"),
		},
		{
			name: "openmpi 4 in this network",
			env:  ompi4 + "10.9.0.1,172.17.0.1,10.1.0.1:5",
			want: at("10.1.0.1", "openmpi 77"),
		},
		{
			name: "openmpi 4 behind a router", // this host has 172.17.0.1 too
			env:  ompi4 + "172.17.0.1,10.9.0.1:5;tcp6://[fd00::2]:53",
			want: at("10.9.0.1", "openmpi 77"),
		},
		{
			name: "openmpi 4 on mpirun's host",
			env:  ompi4 + "10.1.0.2:5 OMPI_COMM_WORLD_RANK=0 OMPI_MCA_orte_local_daemon_uri=76.0;tcp://10.1.0.2:5",
			want: at("10.1.0.2", "openmpi 77"),
		},
		{
			name: "openmpi in Slurm",
			env:  ompi4 + "10.9.0.1:5 SLURM_JOB_ID=3 SLURM_JOB_NODELIST=n[3-9]",
			want: at("n3", "openmpi 77"),
		},
		{
			name: "mpich",
			env:  hydra + "CONTROL_PORT=node-1:123",
			want: at("node-1", "mpich node-1:123"),
		},
		{
			name: "mpich on mpiexec's host",
			env:  hydra + "CONTROL_PORT=train-2.example.org:123 PMI_RANK=0",
			want: at("train-2.example.org", "mpich train-2.example.org:123"),
		},
		{
			name: "mpich with a local control address",
			env:  hydra + "CONTROL_PORT=10.1.0.2:123 PMI_RANK=0",
			want: at("10.1.0.2", "mpich 10.1.0.2:123"),
		},
		{
			name: "mpich in Slurm",
			env:  hydra + "SLURM_JOB_ID=3 SLURM_JOB_NODELIST=n[3-9]",
			want: at("n3", "slurm 3"),
		},
	}
	for _, test := range tests {
		l, _, err := fromEnv(environ(test.env))
		require.NoError(t, err, test.name)
		assert.Equal(t, test.want, l.Store, test.name)
		assert.Equal(t, l.Rank == 0, l.Serve, test.name)
	}

	// If rank 0 is not known to run on the launcher's host, the error suggests its own host.
	for name, text := range map[string]string{
		"openmpi 4 on another host":  ompi4 + "10.1.0.9:5 OMPI_COMM_WORLD_RANK=0",
		"openmpi 5 on another host":  ompi + "PMIX_NAMESPACE=prterun-node-1-77@1 OMPI_COMM_WORLD_RANK=0",
		"mpich on another host":      hydra + "PMI_RANK=0 CONTROL_PORT=node-1:123",
		"mpich without control port": hydra + "PMI_RANK=0",
	} {
		_, _, err := fromEnv(environ(text))
		assert.ErrorContains(t, err, "RINGO_STORE", name)
		assert.ErrorContains(t, err, "tcp://train-2:29000", name)
	}
}
