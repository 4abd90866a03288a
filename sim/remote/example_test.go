package remote_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/remote"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// This example answers one request. A subprocess passes os.Stdin and os.Stdout instead of buffers.
func ExampleServe() {
	request, err := json.Marshal(remote.Request{
		Levels: sim.FlatNetwork(100),
		Nodes:  []sim.Node{{Name: "node1", GPUs: 4}},
		Jobs:   workload.FromJobs(&sim.Job{ID: 1, GPUs: 4, Duration: time.Hour}).Jobs,
	})
	if err != nil {
		panic(err)
	}

	simulate := func(ctx context.Context, c sim.Config, _ remote.Options) (*sim.Result, error) {
		scheduler, err := policy.New("fifo", &policy.Setup{Cluster: c.Cluster})
		if err != nil {
			return nil, err
		}
		c.Scheduler = scheduler
		return sim.Run(ctx, c)
	}
	var response bytes.Buffer
	if err := remote.Serve(bytes.NewReader(request), &response, simulate); err != nil {
		panic(err)
	}

	for line := range bytes.Lines(response.Bytes()) {
		var m remote.Message
		if err := json.Unmarshal(line, &m); err != nil {
			panic(err)
		}
		if m.Result == nil {
			fmt.Println(m.At, m.Type)
		}
	}
	// Output:
	// 0s submit
	// 0s start
	// 1h0m0s end
}
