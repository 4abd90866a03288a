package launcher

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/env"
)

const ringoRun = "RINGO_RANK=1 RINGO_WORLD_SIZE=3 RINGO_STORE=ringo://h:1 RINGO_JOB=run "

func TestGroupsUnderLaunchers(t *testing.T) {
	for _, variables := range []string{ringoRun, torchrun, openmpi, mpich + "PMI_JOBID=7", step, pod + "JOB_NAME=train"} {
		getenv := environ(variables).get
		job, err := Group{}.Launch(getenv)
		require.NoError(t, err, variables)
		size := job.WorldSize

		for g, want := range map[Group]env.Scope{
			{}:                                env.Job,
			{Name: "world"}:                   env.Job,
			{Rank: job.Rank, WorldSize: size}: env.Job,
			{WorldSize: size}:                 env.Job, // or ranks that keep their numbers would get another answer
			{Name: "b"}:                       env.Ranks,
			{HasStore: true}:                  env.Ranks,
			{WorldSize: size + 1}:             env.Store,
			{Name: "b", WorldSize: size}:      env.Store,
			{HasStore: true, WorldSize: size}: env.Process,
			{WorldSize: 1}:                    env.Process,
		} {
			assert.Equal(t, want, g.Scope(getenv), "%+v with %s", g, variables)
		}

		shared, err := Group{Name: "b", Rank: 0, WorldSize: 2}.Launch(getenv)
		require.NoError(t, err)
		assert.Equal(t, job, shared, "another group opens the store as the job does")

		own, err := Group{HasStore: true, WorldSize: 2}.Launch(getenv)
		require.NoError(t, err)
		assert.Equal(t, Launch{WorldSize: 2}, own, variables)
	}
}

func TestScopeWithoutLauncher(t *testing.T) {
	own := Group{Name: "b", HasStore: true, WorldSize: 2}
	assert.Equal(t, env.Job, own.Scope(environ("").get))

	for _, traceOfJob := range []string{"RINGO_STORE=tcp://h:1", "RINGO_NOTIFY_FILE=f", "RANK=x"} {
		getenv := environ(traceOfJob).get
		assert.Equal(t, env.Process, own.Scope(getenv), traceOfJob)
		assert.Equal(t, env.Job, Group{WorldSize: 2}.Scope(getenv), traceOfJob)
	}
}

func TestCredentialsOfIndependentGroup(t *testing.T) {
	const configured = "RINGO_TOKEN=secret RINGO_TLS_CERT=c RINGO_INSECURE=true"
	launch := func(variables string, hasCredentials bool) Launch {
		l, err := Group{HasStore: true, WorldSize: 2, HasCredentials: hasCredentials}.Launch(environ(ringoRun + variables).get)
		require.NoError(t, err)
		return l
	}

	l := launch(configured, false)
	assert.Equal(t, "secret", string(l.Token))
	assert.Equal(t, "c", l.TLS.Cert)
	assert.False(t, l.Insecure)

	assert.False(t, launch(configured, true).HasCredentials(), "the program has chosen others")
	assert.False(t, launch("RINGO_TOKEN="+GenerateToken(), false).HasCredentials())
}
