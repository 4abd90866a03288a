package ddp_test

import (
	"fmt"
	"log"

	"github.com/ringo-ccl/ringo/ddp"
)

// An evaluator reads the weights from the latest checkpoint of a job, and ignores the optimizer's state.
func ExampleOpenCheckpoint() {
	weights := make([]float32, 6)
	step, err := readWeights("testdata/checkpoint-v2", weights)
	if err != nil {
		log.Fatal(err)
	}

	fmt.Println(step, weights)
	// Output: 42 [1 -2 0.5 4 5 6e-07]
}

func readWeights(dir string, weights []float32) (step int, err error) {
	checkpoint, err := ddp.OpenCheckpoint(dir)
	if err != nil {
		return 0, err
	}
	defer checkpoint.Close()

	return checkpoint.Step(), checkpoint.Read(ddp.NewTensor("weights", weights, 2, 3))
}
