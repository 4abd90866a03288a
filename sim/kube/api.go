package kube

import (
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	v1 "k8s.io/api/core/v1"
	schedulingv1beta1 "k8s.io/api/scheduling/v1beta1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	corev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	schedulingv1beta1client "k8s.io/client-go/kubernetes/typed/scheduling/v1beta1"
	"k8s.io/client-go/tools/cache"
)

// informer is a fake informer for one object type. It calls event handlers synchronously.
type informer struct {
	cache.SharedIndexInformer // never started; provides only the indexer
	objectType                runtime.Object
	handlers                  []cache.ResourceEventHandler
	version                   int // latest resource version
}

func newInformer(objectType runtime.Object) *informer {
	index := cache.Indexers{cache.NamespaceIndex: cache.MetaNamespaceIndexFunc}
	return &informer{
		SharedIndexInformer: cache.NewSharedIndexInformer(&cache.ListWatch{}, objectType, 0, index),
		objectType:          objectType,
	}
}

// newFactory returns an informer factory that uses the given fakes. It is never started, so
// informers for other types stay empty.
func newFactory(client kubernetes.Interface, own ...*informer) informers.SharedInformerFactory {
	f := informers.NewSharedInformerFactory(client, 0)
	for _, i := range own {
		f.InformerFor(i.objectType, func(kubernetes.Interface, time.Duration) cache.SharedIndexInformer { return i })
	}
	return f
}

// syncedRegistration is a handler registration that always reports being synced.
type syncedRegistration struct {
	cache.ResourceEventHandlerRegistration
}

func (syncedRegistration) HasSynced() bool { return true }

// AddEventHandler implements cache.SharedInformer.
func (i *informer) AddEventHandler(h cache.ResourceEventHandler) (cache.ResourceEventHandlerRegistration, error) {
	i.handlers = append(i.handlers, h)
	return syncedRegistration{}, nil
}

// AddEventHandlerWithOptions implements cache.SharedInformer.
func (i *informer) AddEventHandlerWithOptions(
	h cache.ResourceEventHandler,
	_ cache.HandlerOptions,
) (cache.ResourceEventHandlerRegistration, error) {
	return i.AddEventHandler(h)
}

// set adds or updates an object. Indexer errors are ignored because they occur only for objects
// without metadata.
func (i *informer) set(o metav1.Object) {
	i.version++
	o.SetResourceVersion(strconv.Itoa(i.version)) // updates with an unchanged version are ignored

	old, exists, _ := i.GetIndexer().Get(o)
	_ = i.GetIndexer().Update(o)
	for _, h := range i.handlers {
		if exists {
			h.OnUpdate(old, o)
		} else {
			h.OnAdd(o, false)
		}
	}
}

func (i *informer) remove(o metav1.Object) {
	_ = i.GetIndexer().Delete(o)
	for _, h := range i.handlers {
		h.OnDelete(o)
	}
}

// api is a fake client that records kube-scheduler's requests. Unimplemented methods panic. The
// records may be read without locking while kube-scheduler is idle.
type api struct {
	kubernetes.Interface
	mu      sync.Mutex // serializes kube-scheduler's goroutines
	bound   []*v1.Binding
	evicted []string          // pod names
	reasons map[string]string // latest condition message by pod group
}

// These types implement the parts of the client's hierarchy of interfaces that kube-scheduler uses.
type (
	coreAPI struct {
		corev1.CoreV1Interface
		*api
	}
	podAPI struct {
		corev1.PodInterface
		*api
	}
	schedulingAPI struct {
		schedulingv1beta1client.SchedulingV1beta1Interface
		*api
	}
	groupAPI struct {
		schedulingv1beta1client.PodGroupInterface
		*api
	}
)

func (a *api) CoreV1() corev1.CoreV1Interface { return coreAPI{api: a} }

func (a *api) SchedulingV1beta1() schedulingv1beta1client.SchedulingV1beta1Interface {
	return schedulingAPI{api: a}
}

func (coreAPI) Events(string) corev1.EventInterface { return nil } // the result is never used
func (c coreAPI) Pods(string) corev1.PodInterface   { return podAPI{api: c.api} }

func (s schedulingAPI) PodGroups(string) schedulingv1beta1client.PodGroupInterface {
	return groupAPI{api: s.api}
}

func (p podAPI) Bind(_ context.Context, b *v1.Binding, _ metav1.CreateOptions) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.bound = append(p.bound, b)
	return nil
}

func (p podAPI) Delete(_ context.Context, name string, _ metav1.DeleteOptions) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.evicted = append(p.evicted, name)
	return nil
}

func (podAPI) Patch(context.Context, string, types.PatchType, []byte, metav1.PatchOptions, ...string) (*v1.Pod, error) {
	return nil, nil // kube-scheduler ignores the result
}

func (g groupAPI) Patch(_ context.Context, name string, _ types.PatchType, patch []byte, _ metav1.PatchOptions, _ ...string) (
	*schedulingv1beta1.PodGroup, error) {
	var group schedulingv1beta1.PodGroup
	if err := json.Unmarshal(patch, &group); err != nil {
		return nil, err
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	for _, c := range group.Status.Conditions {
		g.reasons[name] = c.Message
	}
	return nil, nil
}

// drain returns the bindings and evictions since the previous call, sorted by pod name.
func (a *api) drain() (bound []*v1.Binding, evicted []string) {
	bound, a.bound = a.bound, nil
	evicted, a.evicted = a.evicted, nil

	slices.SortFunc(bound, func(a, b *v1.Binding) int { return strings.Compare(a.Name, b.Name) })
	slices.Sort(evicted)
	return bound, evicted
}
