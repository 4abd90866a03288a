package partition

import (
	"github.com/gomlx/compute"
	"github.com/gomlx/compute/shapes"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/record"
)

// An argument is the index of a parameter of type T in a method of compute.Function.
type argument[T any] int

// of returns the argument's value in o.
func (a argument[T]) of(o *record.Op) T { return o.Args[a].(T) }

// with returns a copy of o in which the argument has the given value.
func (a argument[T]) with(o *record.Op, value T) *record.Op { return o.WithArg(int(a), value) }

// The arguments that this package reads or replaces. Each name begins with the operation, or its family.
const (
	argMinMaxAxis        argument[int]               = 1
	batchNormFeatureAxis argument[int]               = 6
	broadcastAxes        argument[[]int]             = 2
	broadcastShape       argument[shapes.Shape]      = 1
	concatenateAxis      argument[int]               = 0
	cumulativeAxis       argument[int]               = 1
	dynamicSliceSizes    argument[[]int]             = 2
	fftLengths           argument[[]int]             = 2
	iotaAxis             argument[int]               = 1
	iotaShape            argument[shapes.Shape]      = 0
	padAxes              argument[[]compute.PadAxis] = 2
	reduceAxes           argument[[]int]             = 1
	reshapeDimensions    argument[[]int]             = 1
	reverseAxes          argument[[]int]             = 1
	sortAxis             argument[int]               = 1
	transposePermutation argument[[]int]             = 1

	convAxes          argument[compute.ConvolveAxesConfig] = 2
	convChannelGroups argument[int]                        = 7
	convBatchGroups   argument[int]                        = 8

	dotLeftContracted  argument[[]int] = 1
	dotLeftBatch       argument[[]int] = 2
	dotRightContracted argument[[]int] = 4
	dotRightBatch      argument[[]int] = 5

	gatherVectorAxis  argument[int]   = 2
	gatherWindowAxes  argument[[]int] = 3
	gatherDroppedAxes argument[[]int] = 4
	gatherIndexedAxes argument[[]int] = 5
	gatherSizes       argument[[]int] = 6

	scatterVectorAxis  argument[int]   = 3
	scatterWindowAxes  argument[[]int] = 4
	scatterDroppedAxes argument[[]int] = 5
	scatterIndexedAxes argument[[]int] = 6

	reduceWindowSizes   argument[[]int]    = 2
	reduceWindowStrides argument[[]int]    = 3
	reduceWindowPadding argument[[][2]int] = 6

	selectAndScatterSizes   argument[[]int]    = 2
	selectAndScatterStrides argument[[]int]    = 3
	selectAndScatterPadding argument[[][2]int] = 4

	rngShape     argument[shapes.Shape]         = 1
	rngAlgorithm argument[compute.RNGAlgorithm] = 2

	sliceStarts  argument[[]int] = 1
	sliceLimits  argument[[]int] = 2
	sliceStrides argument[[]int] = 3
)
