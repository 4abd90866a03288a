package bench

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestEnvironment(t *testing.T) {
	got := Environment([]string{
		"RINGO_WORLD_SIZE=4", "RINGO_STORE=tcp://h:1", "RINGO_DEBUG=1", "HOME=/root",
		"RINGO_TOKEN=s3cret", "RINGO_TOKEN_FILE=/s3cret", "NCCL_DEBUG=INFO", "NCCL_API_KEY=s3cret",
		"SLURM_JWT=s3cret", "SLURM_JOB_ID=7", "AWS_SECRET_ACCESS_KEY=s3cret", "GOMAXPROCS=2",
		"RANK=1", "FRANK=2", "UCX_AUTH=s3cret", "GOFLAGS=-v",
		"DATABASE=RINGO_RANK=1",
	})
	want := []string{"GOMAXPROCS=2", "NCCL_DEBUG=INFO", "RANK=1", "RINGO_DEBUG=1", "SLURM_JOB_ID=7"}
	assert.Equal(t, want, got)
}
