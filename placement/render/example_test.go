package render_test

import (
	"fmt"
	"log"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/render"
)

func ExampleRender() {
	topology, err := placement.Parse([]byte(`
SwitchName=rackA Nodes=n[1,3]
SwitchName=rackB Nodes=n[2,4]
`), placement.ParseOptions{})
	if err != nil {
		log.Fatal(err)
	}
	hint, err := placement.Advise(topology, nil, &placement.Job{Name: "train", Ranks: 4, Bytes: 1e9})
	if err != nil {
		log.Fatal(err)
	}
	result, err := render.Render("slurm-hosts", hint, &render.Program{})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Print(result.Submissions[0].Text)
	// Output:
	// n1
	// n3
	// n2
	// n4
}
