package bench

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestEnvironment(t *testing.T) {
	want := []string{"GOMAXPROCS=2", "NCCL_DEBUG=INFO", "RANK=1", "RINGO_DEBUG=1", "SLURM_JOB_ID=7"}
	rendezvous := []string{"RINGO_WORLD_SIZE=4", "RINGO_STORE=tcp://h:1", "RINGO_NOTIFY_FILE=/tmp/0"}
	unrelated := []string{"HOME=/root", "FRANK=2", "GOFLAGS=-v", "DATABASE=RINGO_RANK=1"}
	secrets := []string{
		"RINGO_TOKEN=s3cret", "RINGO_TOKEN_FILE=/s3cret", "NCCL_API_KEY=s3cret",
		"SLURM_JWT=s3cret", "AWS_SECRET_ACCESS_KEY=s3cret", "UCX_AUTH=s3cret",
	}

	variables := slices.Concat(want, rendezvous, unrelated, secrets)
	slices.Reverse(variables) // Environment must sort them
	assert.Equal(t, want, Environment(variables))
}
