package launcher_test

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
)

// This example reads the variables set by torchrun. A real program passes os.Getenv.
func ExampleFromEnv() {
	environment := map[string]string{
		"RANK":             "3",
		"WORLD_SIZE":       "8",
		"LOCAL_RANK":       "1",
		"LOCAL_WORLD_SIZE": "2",
		"MASTER_ADDR":      "node-0",
		"MASTER_PORT":      "29500",
	}
	getenv := func(name string) string { return environment[name] }

	launch, found, err := launcher.FromEnv(getenv)
	fmt.Println(found, err)
	fmt.Println(launch.Launcher, launch.Rank, "of", launch.WorldSize, "with store", launch.Store)
	// Output:
	// true <nil>
	// torchrun 3 of 8 with store tcp://node-0:29500
}
