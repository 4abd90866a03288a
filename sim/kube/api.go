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

// informer has the objects of one kind. It tells its handlers of a change at once, in the caller's goroutine.
type informer struct {
	cache.SharedIndexInformer // is never started: it only has the index
	objectType                runtime.Object
	handlers                  []cache.ResourceEventHandler
	version                   int // of the last object
}

func newInformer(objectType runtime.Object) *informer {
	index := cache.Indexers{cache.NamespaceIndex: cache.MetaNamespaceIndexFunc}
	return &informer{SharedIndexInformer: cache.NewSharedIndexInformer(&cache.ListWatch{}, objectType, 0, index), objectType: objectType}
}

// newFactory gives kube-scheduler its informers. It is never started, so there are no objects of other kinds.
func newFactory(client kubernetes.Interface, own ...*informer) informers.SharedInformerFactory {
	f := informers.NewSharedInformerFactory(client, 0)
	for _, i := range own {
		f.InformerFor(i.objectType, func(kubernetes.Interface, time.Duration) cache.SharedIndexInformer { return i })
	}
	return f
}

// syncedRegistration says that a handler has heard of all there is.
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
func (i *informer) AddEventHandlerWithOptions(h cache.ResourceEventHandler, _ cache.HandlerOptions) (cache.ResourceEventHandlerRegistration, error) {
	return i.AddEventHandler(h)
}

// set adds an object, or puts it in place of the one with its name. The index fails only for objects without names.
func (i *informer) set(o metav1.Object) {
	i.version++
	o.SetResourceVersion(strconv.Itoa(i.version)) // updates without a new one are ignored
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

// api is the client: it has the calls that kube-scheduler makes; others panic on a nil interface. It keeps what it is told until somebody
// reads it while the scheduler is quiet.
type api struct {
	kubernetes.Interface
	mu      sync.Mutex // among kube-scheduler's goroutines
	bound   []*v1.Binding
	evicted []string          // pods
	reasons map[string]string // by pod group: the scheduler's last word
}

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
func (coreAPI) Events(string) corev1.EventInterface { return nil } // is asked for, and never called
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
	return nil, nil // the result is not looked at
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

// drain returns what kube-scheduler has bound and evicted since the last call, in the order of the pods' names.
func (a *api) drain() (bound []*v1.Binding, evicted []string) {
	bound, evicted = a.bound, a.evicted
	a.bound, a.evicted = nil, nil
	slices.SortFunc(bound, func(a, b *v1.Binding) int { return strings.Compare(a.Name, b.Name) })
	slices.Sort(evicted)
	return bound, evicted
}
