package workload

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// samples holds short traces by format name.
var samples = map[string]string{
	"ringo":    "job_id,submit_s,duration_s,gpus,user\n2,5,1.5,4,ann\n1,0,10,1,bob\n",
	"tiresias": "job_id,num_gpu,submit_time,iterations,model_name,duration,interval\n1,4,0,100,vgg16,50,10\n",
	"pollux":   "name,time,application,num_replicas,batch_size,duration,num_gpus\ncifar10-0,30,cifar10,2,256,600,2\n",
}

func TestFormats(t *testing.T) {
	trace, err := Read(bytes.NewReader([]byte(samples["ringo"])), "")
	require.NoError(t, err)
	require.Len(t, trace.Jobs, 2)
	assert.Equal(t, 1, trace.Jobs[0].ID, "jobs should be sorted by submission time")
	second := trace.Jobs[1]
	assert.Equal(t, []any{"ann", 4, 5 * time.Second, 1500 * time.Millisecond},
		[]any{second.User, second.GPUs, second.Submit, second.Duration})
}

func TestInvalidJobs(t *testing.T) {
	for _, columns := range [][2]string{{"min_gpus", "9"}, {"max_gpus", "1"}, {"bytes", "-1"}, {"overlap", "7"}} {
		_, err := Read(bytes.NewReader([]byte("submit_s,duration_s,gpus,"+columns[0]+"\n0,10,2,"+columns[1]+"\n")), "")
		assert.ErrorContains(t, err, "data row 1", columns[0])
	}
}

// FuzzRead checks that every accepted trace contains valid jobs in arrival order.
func FuzzRead(f *testing.F) {
	for _, name := range append(Formats(), "") {
		for _, text := range samples {
			f.Add([]byte(text), name)
		}
	}
	f.Fuzz(func(t *testing.T, text []byte, format string) {
		trace, err := Read(bytes.NewReader(text), format)
		if err != nil {
			return
		}
		require.NotEmpty(t, trace.Jobs)
		last := time.Duration(-1)
		for _, a := range trace.Jobs {
			require.True(t, a.GPUs >= 1 && a.Duration >= 0 && a.At >= last && a.Submit >= 0, "%+v", a)
			last = a.At
		}
	})
}
