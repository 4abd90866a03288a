package main

import (
	"bytes"
	"fmt"
	"os"
	"time"

	"github.com/erkkah/margaid"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/train"

	"github.com/ringo-ccl/ringo/ddp"
)

// progress records the loss on every rank, because any of them may become the leader.
type progress struct {
	job    *ddp.Job
	losses []float32 // by step; part of the job's state

	// These cover the steps of this process.
	steps       int
	first, last time.Time // the ends of steps, which excludes compilation
}

func (p *progress) onStep(loop *train.Loop, results []*tensors.Tensor) error {
	p.last = time.Now()
	if p.steps == 0 {
		p.first = p.last
	}
	p.steps++

	step, loss := p.job.Step(), tensors.ToScalar[float32](results[0])
	p.losses = append(p.losses, loss)

	isDue := *printSteps > 0 && step%*printSteps == 0
	if isDue && p.job.IsLeader() {
		fmt.Printf("step %3d/%d  loss %.6f  ranks %d  %.0f samples/s\n", step, loop.EndStep, loss, p.job.Size(), p.throughput())
	}
	return nil
}

// throughput returns the samples per second of the whole job.
func (p *progress) throughput() float64 {
	if p.steps < 2 {
		return 0
	}
	return float64(*batchSize*(p.steps-1)) / p.last.Sub(p.first).Seconds()
}

func (p *progress) plot(file string) error {
	if len(p.losses) < 2 {
		fmt.Println("too few steps for a plot")
		return nil
	}
	series := margaid.NewSeries()
	for i, loss := range p.losses {
		series.Add(margaid.MakeValue(float64(i+1), float64(loss)))
	}
	chart := margaid.New(800, 450, margaid.WithBackgroundColor("white"), margaid.WithInset(70),
		margaid.WithAutorange(margaid.XAxis, series), margaid.WithAutorange(margaid.YAxis, series))
	chart.Line(series, margaid.UsingStrokeWidth(1))
	chart.Axis(series, margaid.XAxis, chart.ValueTicker('f', 0, 10), false, "step")
	chart.Axis(series, margaid.YAxis, chart.ValueTicker('f', 1, 10), true, "training loss (nats per byte)")
	chart.Frame()
	var svg bytes.Buffer
	if err := chart.Render(&svg); err != nil {
		return err
	}
	fmt.Println("loss plot:", file)
	return os.WriteFile(file, svg.Bytes(), 0o666)
}
