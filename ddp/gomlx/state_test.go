package gomlx

import (
	"testing"

	"github.com/gomlx/compute"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/adapter"
)

// FuzzLoadState loads a checkpoint that has one variable and the given manifest. That may fail, but not panic.
func FuzzLoadState(f *testing.F) {
	b, err := Wrap(compute.NewWithConfig("go"))
	require.NoError(f, err)
	f.Cleanup(b.Finalize)

	newStore := func() *model.Store {
		store := model.NewStore()
		store.VariableWithValue("/weight", []float32{1, 2})
		store.SetParam("rate", 0.5)
		return store
	}
	reset := func() handler {
		h := handler{store: newStore(), includesParams: true}
		b.state = newState(b)
		b.state.stores = []*model.Store{h.store}
		b.state.values = append(declare(progress{Epoch: 1}), declare(map[string]int{"a": 1})...)
		return h
	}
	load := func(encoded []byte) error {
		h := reset()
		var m manifest
		if err := decode(encoded, &m); err != nil {
			return err
		}

		list, err := h.tensorsOf(m, newStore(), b.state.inbox)
		if err != nil {
			return err
		}
		return b.state.load(list)
	}

	h := reset()
	list, err := b.state.Tensors()
	require.NoError(f, err)
	contents, err := h.storeOf(contents{variables: b.state.variables(), header: list[0].Data})
	require.NoError(f, err)
	valid, err := valueOf(contents, manifestPath)
	require.NoError(f, err)
	require.NoError(f, load(valid))

	f.Add(append([]byte(nil), valid...))
	f.Fuzz(func(_ *testing.T, encoded []byte) { _ = load(encoded) })
}

func TestHeaderOfAnotherVersion(t *testing.T) {
	encoded, err := encode(stateHeader{Version: stateVersion + 1})
	require.NoError(t, err)
	_, err = decodeHeader([]ddp.Tensor{headerTensor(encoded)})
	assert.ErrorContains(t, err, "does not come from this version")
}

func TestNoteThatIsTooLong(t *testing.T) {
	assert.ErrorIs(t, transact(new(Backend), forSaving, adapter.Note{}, nil), allreduce.ErrInvalid)
}
