package view_test

import (
	"context"
	"fmt"
	"net/http"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/observe/view"
	"github.com/ringo-ccl/ringo/reduce"
)

// This example traces a job and serves its timeline.
func ExampleViewer() {
	var trace observe.Trace

	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{WorldSize: 1, Observer: &trace})
	if err != nil {
		panic(err)
	}

	if err := allreduce.AllReduce(ctx, g, make([]float32, 256), reduce.Sum); err != nil {
		panic(err)
	}
	if err := g.Close(); err != nil {
		panic(err)
	}

	var viewer view.Viewer
	viewer.AddRecords("my job", trace.Records())
	server, err := viewer.Listen(0) // on any free port
	if err != nil {
		panic(err)
	}
	defer server.Close()

	// A real program would print the URL for a browser, and keep running.
	response, err := http.Get(server.URL)
	if err != nil {
		panic(err)
	}
	defer response.Body.Close()
	fmt.Println(response.Status)
	// Output: 200 OK
}
